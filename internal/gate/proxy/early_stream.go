// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
)

const (
	// earlyKeepAlive is the least time between two keep-alives. Waiting requests offer one every
	// second.
	earlyKeepAlive = 2500 * time.Millisecond
	// maxLateError limits the part of an error response that is kept.
	maxLateError = 16 << 10
)

// earlyStream is a response whose headers the gate has sent itself, to keep a client waiting for a
// server that is starting. An error can then only be an event.
type earlyStream struct {
	// lastSent is the time of the last keep-alive.
	lastSent time.Time
	// failed is set if the real response is no stream.
	failed bool
	// body is the start of such a response, for the error event.
	body []byte
}

// collect keeps a part of a failed response, up to maxLateError in all.
func (e *earlyStream) collect(part []byte) {
	room := maxLateError - len(e.body)
	e.body = append(e.body, part[:min(len(part), room)]...)
}

// mayStreamEarly reports whether the gate may send the headers of a stream before a server has
// responded. It may not for a browser, which needs the server's CORS headers, or for another gate,
// which needs the status.
func (call *request) mayStreamEarly(r *http.Request) bool {
	info := &call.Info
	wantsEvents := info.Streams && info.Dialect != nil && info.Dialect.Framing == dialect.SSE
	return wantsEvents && call.Role == exchange.Client && r.Header.Get("Origin") == ""
}

// isEventStream reports whether a response with these headers has server-sent events.
func isEventStream(header http.Header) bool {
	return strings.HasPrefix(header.Get("Content-Type"), "text/event-stream")
}

// keepAlive implements exchange.Exchange.KeepAlive. Unless mayBegin is set, it only keeps up an
// early stream that has begun.
func (w *reply) keepAlive(mayBegin bool) {
	if w.early == nil && mayBegin {
		w.beginEarlyStream()
	}
	if w.early == nil || time.Since(w.early.lastSent) < earlyKeepAlive {
		return
	}
	w.early.lastSent = time.Now()
	api := &dialect.Request{Dialect: requestOf(w.request.Context()).Info.Dialect}
	w.sendEvent(api.KeepAlive())
}

// beginEarlyStream writes the headers of a successful stream.
func (w *reply) beginEarlyStream() {
	header := w.Header()
	header.Set("Content-Type", "text/event-stream")
	header.Set("Cache-Control", "no-cache")
	header.Set("X-Accel-Buffering", "no") // for nginx
	w.WriteHeader(http.StatusOK)

	// Forget this type and status, so that lateHeader sees those of the real response.
	w.Header().Del("Content-Type")
	w.code = 0
	w.early = &earlyStream{}
}

// sendEvent writes what is not the server's output. It ignores errors: if the client is gone, its
// request is canceled.
func (w *reply) sendEvent(event string) {
	w.stall.begin()
	_, _ = io.WriteString(w.ResponseWriter, event)
	w.stall.end()
	_ = w.FlushError()
}

// lateHeader records the real response's status, which an early stream can no longer send.
func (w *reply) lateHeader(code int) {
	if code < http.StatusOK {
		return // an informational response; the final status follows
	}
	w.early.failed = code != http.StatusOK || !isEventStream(w.Header())
	w.code = code
}

// reportLateError ends an early stream with an error event if the real response was an error. api
// is nil if the request belongs to no API that generates text.
func (w *reply) reportLateError(api *dialect.Dialect) {
	if w.early == nil || !w.early.failed || api == nil {
		return
	}

	// Servers differ in where they put the message.
	body := gjson.ParseBytes(w.early.body)
	message := cmp.Or(
		body.Get("error.message").Str,
		body.Get("message").Str,
		body.Get("error").Str,
		string(w.early.body),
	)

	// The header that forbids a retry can no longer reach the client, so the event has to say it.
	event := api.ErrorEvent(fmt.Sprintf("status %d: %s", w.code, message), nil)
	if w.code == http.StatusBadGateway && w.Header().Get(protocol.HeaderShouldRetry) == "false" {
		event = dialect.WithoutRetry(event)
	}
	w.sendEvent(string(event))
}
