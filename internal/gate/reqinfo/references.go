// SPDX-License-Identifier: Apache-2.0

package reqinfo

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
)

// responsesPath is the Responses API, possibly below a server's root path.
const responsesPath = "/v1/responses"

// ResponseID reports whether a request belongs to the Responses API, and returns the ID of the
// response that its path names, if any.
func (i *Info) ResponseID(method string) (id string, ok bool) {
	_, rest, ok := strings.Cut(i.CleanPath+"/", responsesPath+"/")
	id, action, _ := strings.Cut(rest, "/")
	if method == http.MethodPost && action == "" { // such as input_tokens
		return "", ok
	}
	return id, ok
}

// WithResponseID returns CleanPath with another ID.
func (i *Info) WithResponseID(old, id string) string {
	return strings.Replace(i.CleanPath, responsesPath+"/"+old, responsesPath+"/"+id, 1)
}

// Previous returns the previous_response_id, or "".
func (f *Fields) Previous() string { return f.values[fieldPrevious].parsed().Str }

// CheckReferences fails if the body could reach a stored response in another way than by Previous.
func (f *Fields) CheckReferences() error {
	switch previous := f.values[fieldPrevious]; {
	case !f.scanner.Object:
		return &Error{"the request body must be a JSON object"}
	case f.values[fieldConversation].set():
		return &Error{
			"conversation is not supported with client keys, because all keys would share it: use previous_response_id",
		}
	case f.values[fieldRequestID].set() && !f.StoreOff():
		return &Error{
			`request_id needs "store": false, because it could replace a response that another API key stored`,
		}
	case previous.set() && (f.Previous() == "" || previous.repeated):
		return &Error{"previous_response_id must be one string"}
	}
	return nil
}

// WithPrevious returns a copy of the scanned body with another previous_response_id.
func (f *Fields) WithPrevious(body []byte, id string) []byte {
	old := f.values[fieldPrevious]
	raw, _ := json.Marshal(id) //nolint:errchkjson // a string always encodes
	return slices.Concat(body[:old.offset], raw, body[old.offset+len(old.raw):])
}

// ForbidReferences makes Scan fail if the rest of the body names a stored response.
func (f *Fields) ForbidReferences() { f.forbidden = true }
