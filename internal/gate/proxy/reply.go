// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bufio"
	"context"
	"errors"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/gate/downstream"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// reply is the response on its way to the client.
type reply struct {
	http.ResponseWriter
	// request is the client's, with the exchange in its context.
	request *http.Request
	control *http.ResponseController
	// stall ends a write that the client does not read.
	stall stallTimer
	gate  *Gate

	// code is the status, or 0 until the headers are written.
	code int
	// written counts the bytes of the body.
	written int64
	// firstByte is when the first of them was written.
	firstByte time.Time
	// firstOutput is firstByte without keep-alives.
	firstOutput time.Time
	// length is the Content-Length. Without one it is 0, and the reverse proxy flushes each write
	// itself.
	length int64
	// closing is set if the connection ends after this response, possibly with unread input.
	closing bool
	// writing orders a keep-alive and the reverse proxy's flush of the headers, which have
	// goroutines of their own.
	writing tasks.IOMutex
	// early is nil unless the headers were sent before a server responded.
	early *earlyStream
}

func newReply(w http.ResponseWriter, r *http.Request, gate *Gate) *reply {
	control := http.NewResponseController(w)
	timeOut := func() {
		_ = control.SetWriteDeadline(sockets.Past) // it fails only if the connection is gone
	}
	return &reply{
		ResponseWriter: w,
		request:        r,
		control:        control,
		gate:           gate,
		stall:          stallTimer{limit: gate.cfg.Limits.Slow, expire: timeOut},
	}
}

// isHTTP10 reports whether the client speaks HTTP/1.0, which has no chunks, trailers or 1xx.
func (w *reply) isHTTP10() bool { return !w.request.ProtoAtLeast(1, 1) }

// WriteHeader implements http.ResponseWriter.
func (w *reply) WriteHeader(code int) {
	header := w.Header()
	call := requestOf(w.request.Context())
	if w.early != nil { // the client already has the gate's own headers
		w.lateHeader(code)
		return
	}

	// Pass on an informational response, except 100 Continue, which is sent when the body is read.
	if code < http.StatusOK {
		if code != http.StatusContinue && !w.isHTTP10() {
			protocol.DropGateHeaders(header)
			w.ResponseWriter.WriteHeader(code)
		}
		return
	}

	w.code = code
	call.Identify(header)
	w.length, _ = strconv.ParseInt(header.Get("Content-Length"), 10, 64)
	if _, ok := header["Content-Type"]; !ok {
		header["Content-Type"] = nil // or net/http guesses one
	}
	if w.isHTTP10() {
		header.Del("Trailer")
	}

	// Decide whether the connection ends with this response. A member that sends another gate's
	// pass has reached the wrong process, and must dial again.
	w.closing = w.unsafeToReuse(call)
	wrongNode := call.Trusted() && !w.gate.hasPass(w.request)
	if w.closing || w.gate.shedsConnection(call) || wrongNode {
		header.Set("Connection", "close")
	}
	w.ResponseWriter.WriteHeader(code)
	if w.closing && w.request.Header.Get("Expect") != "" {
		downstream.ForgetExpect(w.ResponseWriter)
	}
}

// unsafeToReuse reports whether the next request on the connection could be misread.
func (w *reply) unsafeToReuse(call *request) bool {
	// Against request smuggling, RFC 9112, section 6.1, requires closing after a request that has
	// Transfer-Encoding in HTTP/1.0, or together with Content-Length. net/http removes the headers
	// that would show this. So close after all HTTP/1.0, and after all chunked requests but those
	// of members.
	if w.isHTTP10() {
		return true
	}
	if len(w.request.TransferEncoding) > 0 && !w.gate.hasPass(w.request) {
		return true
	}

	// After an unread body, net/http would read the rest and the next request at once, and panic.
	return call.Unread()
}

// shedsConnection reports whether the gate wants a connection closed after its response: because
// the gate stops, another client needs a connection, or the virtual address moves. Other gates keep
// theirs until this one stops.
func (g *Gate) shedsConnection(call *request) bool {
	if g.front.Stopping.Load() {
		return true
	}
	if call.FromGate() {
		return false
	}
	return g.front.Full.Load() || g.cfg.VirtualAddress.Releasing()
}

// finishHTTP1 prepares the connection for what net/http does after the handler returns. broken is
// set if the response was cut.
func (w *reply) finishHTTP1(call *request, broken bool) {
	_ = w.control.SetWriteDeadline(time.Now().Add(w.stall.limit)) // for the end of the response
	if w.closing && call.Unread() {
		call.Body.Interrupt(w.control) // an attempt or a peek may still be reading the body
		if upload := call.content.upload; upload != nil {
			upload.ahead.settle()
		}
	}

	conn := call.Upload.Conn
	if conn == nil {
		return // the request did not come through the gate's own listener
	}

	// Choose how the connection closes. A client that has timed out is not waited for.
	endsWithConnection := (w.isHTTP10() && w.length == 0) || w.Header().Get("Transfer-Encoding") == "identity"
	switch {
	case broken && endsWithConnection:
		conn.Reset() // after an orderly close, the response would seem whole
	case w.closing && !call.Slow.Load():
		conn.Linger(w.stall.limit) // a close with unread input could discard the response
	}
}

// Write implements io.Writer.
func (w *reply) Write(p []byte) (int, error) {
	if w.firstOutput.IsZero() && len(p) > 0 {
		w.firstOutput = time.Now()
	}
	return w.write(p)
}

// write writes output or a keep-alive.
func (w *reply) write(p []byte) (int, error) {
	if w.code == 0 {
		w.code = http.StatusOK
	}

	// After an early stream's headers, an error's body is kept for reportLateError.
	if w.early != nil && w.early.failed {
		w.early.collect(p)
		return len(p), nil
	}
	if w.written == 0 && len(p) > 0 {
		w.firstByte = time.Now()
	}

	w.stall.begin()
	defer w.stall.end()
	n, err := w.ResponseWriter.Write(p)
	w.written += int64(n)

	// Flush a part of a body with a known length, because the rest may take its time. net/http
	// sends the last part by itself, together with the headers if that is the only one.
	if err == nil && w.written < w.length {
		err = w.control.Flush()
	}
	return n, err
}

// FlushError is for http.ResponseController.
func (w *reply) FlushError() error {
	w.writing.Lock()
	defer w.writing.Unlock()
	w.stall.begin()
	defer w.stall.end()
	return w.control.Flush()
}

// writeNow writes and flushes a keep-alive.
func (w *reply) writeNow(p []byte) error {
	w.writing.Lock()
	_, err := w.write(p)
	w.writing.Unlock()
	return errors.Join(err, w.FlushError())
}

// Unwrap is for http.ResponseController.
func (w *reply) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// Hijack implements http.Hijacker for the reverse proxy's WebSockets.
func (w *reply) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := w.control.Hijack()
	if err != nil {
		return nil, nil, err
	}
	ctx := w.request.Context()

	// The reverse proxy adds the server's headers only after this call.
	call := requestOf(ctx)
	if !call.FromGate() {
		call.Identify(w.Header())
	}
	// Its copying would not notice that the exchange ends.
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	client := &socket{Conn: conn, writeTimeout: w.stall.limit}
	if !call.checksSocket() {
		return client, buffered, nil
	}
	refused := func(err error) {
		call.Config.Rejections.Add(1, call.Group, "key")
		call.Config.Log.Info("closed a WebSocket", "request_id", call.ID, "key_name", call.key.name, "reason", err)
	}
	return &checkedSocket{
		socket:  client,
		frames:  frameChecker{lacks: call.grant.lacks},
		refused: refused,
	}, buffered, nil
}

// socket is a client's WebSocket. The client alone must not keep it open, because a switchover
// would wait for it.
type socket struct {
	net.Conn
	// writeTimeout is Limits.Slow.
	writeTimeout time.Duration
}

// halfCloseTimeout is how long a client may keep its half of a WebSocket open after the server has
// closed the other.
const halfCloseTimeout = 2 * time.Second

// Write implements io.Writer.
func (s *socket) Write(p []byte) (int, error) {
	_ = s.SetWriteDeadline(time.Now().Add(s.writeTimeout)) // it fails only if the connection is gone
	return s.Conn.Write(p)
}

// CloseWrite is called by the reverse proxy when the server has closed. The proxy then keeps
// reading from the client.
func (s *socket) CloseWrite() error {
	halfCloser, ok := s.Conn.(interface{ CloseWrite() error })
	if !ok {
		return s.Close()
	}
	deadlineErr := s.SetReadDeadline(time.Now().Add(halfCloseTimeout))
	return errors.Join(deadlineErr, halfCloser.CloseWrite())
}
