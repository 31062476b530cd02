// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"crypto/rand"
	"net/http"
	"strings"
)

const (
	// headerRequestID is in every response. Some agents retry a failed stream only if it has one.
	headerRequestID = "X-Request-Id"
	maxRequestID    = 128
)

// identify gives a response its request ID: the one from the server or its gate, the client's, or a
// new one. A new one is not sent to the server, because vLLM would derive the response's ID from it.
func identify(response, request http.Header) {
	if response.Get(headerRequestID) != "" {
		return
	}
	id := request.Get(headerRequestID)
	if id == "" || len(id) > maxRequestID || strings.ContainsFunc(id, func(r rune) bool { return r <= ' ' || r > '~' }) {
		id = "req_" + rand.Text()
	}
	response.Set(headerRequestID, id)
}
