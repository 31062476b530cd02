// SPDX-License-Identifier: Apache-2.0

package reqinfo

import (
	"bytes"
	"encoding/json"
	"mime"
	"strings"

	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// WithModel returns a copy of a whole JSON body or form that names another model. All other bytes
// stay.
func WithModel(contentType string, body []byte, model string) []byte {
	if kind, params, _ := mime.ParseMediaType(contentType); kind == "multipart/form-data" {
		return formWithModel(body, params["boundary"], model)
	}
	return WithString(body, "model", model)
}

// WithString returns a copy of a JSON object with another value in each top-level string of that
// name.
func WithString(body []byte, name, value string) []byte {
	raw, _ := json.Marshal(value) //nolint:errchkjson // a string always encodes
	out := make([]byte, 0, len(body)+len(raw))
	copied := 0
	scanner := jsonscan.Scanner{OnField: func(f jsonscan.Field) error {
		if !strings.EqualFold(jsonscan.View(f.Name).Str, name) {
			return nil
		}
		if old := jsonscan.View(body[f.Offset:]).Raw; strings.HasPrefix(old, `"`) { // f.Value may be cut
			out = append(append(out, body[copied:f.Offset]...), raw...)
			copied = f.Offset + len(old)
		}
		return nil
	}}
	_ = scanner.Scan(body) // the server judges a malformed body
	return append(out, body[copied:]...)
}

func formWithModel(body []byte, boundary, model string) []byte {
	delimiter := []byte("--" + boundary)
	parts := bytes.Split(body, delimiter)
	for i, raw := range parts {
		header, value, found := bytes.Cut(raw, []byte("\r\n\r\n"))
		if i == 0 || !found || len(value) > jsonscan.MaxToken {
			continue
		}
		if isBoundary, _ := endsPart(raw); isBoundary && isModelField(header) {
			parts[i] = []byte(string(header) + "\r\n\r\n" + model + "\r\n")
		}
	}
	return bytes.Join(parts, delimiter)
}
