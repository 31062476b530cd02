// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/gate/downstream"
)

// Upload is the state of the client's side of a request body.
type Upload struct {
	// Conn is nil unless the request came over HTTP/1 through the gate's listener.
	Conn *downstream.Conn
	// HasBody is set if the request has a body and came over HTTP/1.
	HasBody bool
	// Expects is set if the client waits for 100 Continue.
	Expects bool
	// Continue sends 100 Continue. It may be nil.
	Continue func()
	resolved sync.Once
	// awaited is set while the local server waits for more of the body.
	awaited atomic.Bool
	// delivered is when it last got a part, in Unix nanoseconds.
	delivered atomic.Int64
}

// Deliver reads the next part of the body for the local server.
func (u *Upload) Deliver(body io.Reader, p []byte) (int, error) {
	u.awaited.Store(true)
	defer u.awaited.Store(false)
	n, err := body.Read(p)
	u.delivered.Store(time.Now().UnixNano())
	return n, err
}

// LastProgress returns when the local server last got a part of the body, or now if it waits for
// one. A server cannot be late with its response before that.
func (u *Upload) LastProgress(now time.Time) time.Time {
	if u.awaited.Load() {
		return now
	}
	return time.Unix(0, u.delivered.Load())
}

// Resolve decides whether a client that waits for 100 Continue is asked for its body. Only the
// first call has an effect.
func (u *Upload) Resolve(ask bool) {
	if u.Continue == nil {
		return
	}
	u.resolved.Do(func() {
		if ask {
			u.Continue()
		}
	})
}

// Unread reports whether an HTTP/1 request has a body that was not read to its end.
func (e *Exchange) Unread() bool {
	return e.Upload.HasBody && (e.Body == nil || !e.Body.Ended.Load())
}

// MayAwaitResponse reports whether the client may send the rest of its body only after the response
// has begun.
func (e *Exchange) MayAwaitResponse() bool { return e.MayBeTwoWay && !e.Body.Complete() }

// ClientLeft reports whether a client has disconnected whose request body has not been read to its
// end. net/http would notice that only after the body. The client's FIN is behind its upload in the
// socket, so ClientLeft reads and keeps what has arrived. It reports false if there is no room for
// that.
func (e *Exchange) ClientLeft() bool {
	for e.Upload.Conn != nil && e.Unread() {
		readable, closed := e.Upload.Conn.Poll()
		if closed {
			return true
		}
		if !readable || !e.Body.ReadMore() {
			return false
		}
	}
	return false
}
