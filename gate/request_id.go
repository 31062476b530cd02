// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"crypto/rand"
	"net/http"
	"strings"
)

const (
	// headerRequestID is in every response. Some agents retry a failed stream only if it has one.
	headerRequestID = "X-Request-Id"
	// headerAttemptOf has the request's ID in each attempt. A server does not get a new ID as
	// headerRequestID, because vLLM would derive the response's ID from that.
	headerAttemptOf = "X-Ha-Request-Id"
	maxRequestID    = 128
)

// requestID returns the ID that another gate or the client has given a request, or a new one.
func requestID(h http.Header) string {
	id := h.Get(headerRequestID)
	if h.Get(headerPass) != "" {
		id = cmp.Or(h.Get(headerAttemptOf), id)
	}
	if id == "" || len(id) > maxRequestID || strings.ContainsFunc(id, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "req_" + rand.Text()
	}
	return id
}

// identify gives a response the request's ID, unless the server has set one of its own.
func (x *exchange) identify(response http.Header) {
	if response.Get(headerRequestID) == "" {
		response.Set(headerRequestID, x.id)
	}
}
