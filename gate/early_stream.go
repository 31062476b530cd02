// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/protocol"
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
	lastSent time.Time
	// failed is set if the real response is no stream. body then collects it.
	failed bool
	body   []byte
}

// keepAlive implements exchange.Exchange.KeepAlive.
func (w *reply) keepAlive(begin bool) {
	if w.early == nil && begin {
		w.Header().Set("Content-Type", "text/event-stream")
		w.Header().Set("Cache-Control", "no-cache")
		w.Header().Set("X-Accel-Buffering", "no") // for nginx
		w.WriteHeader(http.StatusOK)
		w.Header().Del("Content-Type") // for that of the real response
		w.early = &earlyStream{}
		w.code = 0
	}
	if w.early != nil && time.Since(w.early.lastSent) >= earlyKeepAlive {
		w.early.lastSent = time.Now()
		w.sendEvent((&dialect.Request{Dialect: requestOf(w.request.Context()).Info.Dialect}).KeepAlive())
	}
}

// sendEvent writes what is not the server's output. If the client is gone, its request is canceled.
func (w *reply) sendEvent(event string) {
	w.stall.begin()
	_, _ = io.WriteString(w.ResponseWriter, event)
	w.stall.end()
	_ = w.FlushError()
}

// lateHeader takes the real response's status.
func (w *reply) lateHeader(code int) {
	if code >= http.StatusOK {
		w.early.failed = code != http.StatusOK ||
			!strings.HasPrefix(w.Header().Get("Content-Type"), "text/event-stream")
		w.code = code
	}
}

// reportLateError ends an early stream whose real response was an error.
func (w *reply) reportLateError(d *dialect.Dialect) {
	if w.early == nil || !w.early.failed || d == nil {
		return
	}
	body := gjson.ParseBytes(w.early.body)
	text := cmp.Or(body.Get("error.message").Str, body.Get("message").Str, body.Get("error").Str, string(w.early.body))
	event := d.ErrorEvent(fmt.Sprintf("status %d: %s", w.code, text), nil)
	if w.code == http.StatusBadGateway && w.Header().Get(protocol.HeaderShouldRetry) == "false" {
		event = dialect.WithoutRetry(event)
	}
	w.sendEvent(string(event))
}
