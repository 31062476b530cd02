// SPDX-License-Identifier: Apache-2.0

package reqinfo

import (
	"bytes"
	"slices"
)

// WithUsage returns a copy of a request for an OpenAI stream that asks for the usage chunk. It
// returns nil if the request already does, or has other stream options. f has scanned body.
func (f *Fields) WithUsage(body []byte) []byte {
	const wanted = `{"include_usage":true}`
	old := f.values[fieldStreamOptions]
	if old.raw == "" {
		end := bytes.LastIndexByte(body, '}')
		if end < 0 {
			return nil
		}
		return slices.Concat(body[:end], []byte(`,"stream_options":`+wanted), body[end:])
	}
	compact := string(bytes.Join(bytes.Fields([]byte(old.raw)), nil))
	if old.repeated ||
		!slices.Contains([]string{"null", "{}", `{"include_usage":false}`, `{"include_usage":null}`}, compact) {
		return nil
	}
	return slices.Concat(body[:old.offset], []byte(wanted), body[old.offset+len(old.raw):])
}
