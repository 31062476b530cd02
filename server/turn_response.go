// SPDX-License-Identifier: Apache-2.0

package server

import (
	"bytes"
	"maps"
	"net/http"
	"strconv"

	"github.com/hastate/hastate"
)

// lastEvent tells many clients that a stream is complete, so it waits for the commit.
const lastEvent = "data: [DONE]"

// turnResponse keeps a turn's response until the turn has committed. Only what the handler flushes of
// a stream is sent earlier.
type turnResponse struct {
	to     http.ResponseWriter
	header http.Header
	// status is 0 until the handler has begun to respond.
	status int
	body   []byte
	// sent is how much of body the client has.
	sent int
	// overflow is set once the body is too large to store.
	overflow error
}

func (t *turnResponse) Header() http.Header { return t.header }

func (t *turnResponse) WriteHeader(status int) {
	if t.status == 0 && status >= http.StatusOK {
		t.status = status
	}
}

func (t *turnResponse) Write(p []byte) (int, error) {
	t.WriteHeader(http.StatusOK)
	if size := len(t.body) + len(p); size > maxTurnBytes {
		t.overflow = &hastate.LimitError{Limit: "turn.response_bytes", Maximum: maxTurnBytes, Actual: uint64(size)}
		return 0, t.overflow
	}
	t.body = append(t.body, p...)
	return len(p), nil
}

// Flush implements http.Flusher.
func (t *turnResponse) Flush() { _ = t.FlushError() }

// FlushError is for http.ResponseController.
func (t *turnResponse) FlushError() error {
	unsent := t.body[t.sent:]
	wouldSeemComplete := t.header.Get("Content-Length") != "" || bytes.Contains(unsent, []byte(lastEvent))
	if len(unsent) == 0 || wouldSeemComplete {
		return nil
	}
	if err := t.send(); err != nil {
		return err
	}
	return http.NewResponseController(t.to).Flush()
}

// Unwrap is for http.ResponseController.
func (t *turnResponse) Unwrap() http.ResponseWriter { return t.to }

// finish sends the rest of the response.
func (t *turnResponse) finish() error {
	if t.sent == 0 && len(t.body) > 0 {
		t.header.Set("Content-Length", strconv.Itoa(len(t.body))) // a gate then knows when it has all
	}
	return t.send()
}

func (t *turnResponse) send() error {
	if t.sent == 0 {
		maps.Copy(t.to.Header(), t.header)
		t.to.WriteHeader(t.status)
	}
	unsent := t.body[t.sent:]
	if len(unsent) == 0 {
		return nil
	}
	t.sent = len(t.body)
	_, err := t.to.Write(unsent)
	return err
}
