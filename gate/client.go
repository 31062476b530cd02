// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"time"

	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/internal/base/iolock"
	"github.com/hastate/hastate/internal/base/sockets"
)

// stallTimer bounds single reads or writes of a client, not the time between them.
type stallTimer struct {
	limit time.Duration
	// expire ends the read or write that takes too long.
	expire func()
	timer  *time.Timer
}

func (t *stallTimer) begin() {
	if t.timer == nil {
		t.timer = time.AfterFunc(t.limit, t.expire)
	} else {
		t.timer.Reset(t.limit)
	}
}

func (t *stallTimer) end() { t.timer.Stop() }

// upload is the body as the client sends it. It may pause once the response has begun, as in a
// two-way stream.
type upload struct {
	io.ReadCloser
	x       *request
	trailer http.Header
	stall   stallTimer
}

func newUpload(r *http.Request, x *request) *upload {
	return &upload{
		ReadCloser: r.Body,
		x:          x,
		trailer:    r.Trailer,
		stall: stallTimer{limit: x.reply.stall.limit, expire: func() {
			if !x.Answered.Load() {
				x.Slow.Store(true)
				_ = x.reply.control.SetReadDeadline(sockets.Past) // a connection that is gone needs none
			}
		}},
	}
}

// Read implements io.Reader.
func (u *upload) Read(p []byte) (n int, err error) {
	defer func() {
		if errors.Is(err, io.EOF) {
			dropReserved(u.trailer) // net/http has just filled it
		}
	}()
	u.x.Upload.Resolve(true)
	if u.x.GRPC || u.x.Answered.Load() {
		return u.ReadCloser.Read(p)
	}
	u.stall.begin()
	n, err = u.ReadCloser.Read(p)
	u.stall.end()
	if u.x.Slow.Load() {
		return n, os.ErrDeadlineExceeded
	}
	return n, err
}

// reply is the response on its way to the client.
type reply struct {
	http.ResponseWriter
	// request is the client's, with the exchange in its context.
	request *http.Request
	control *http.ResponseController
	stall   stallTimer
	gate    *Gate
	// code is 0 until the headers are written. bytes counts the body, whose first was written at
	// firstByte.
	code      int
	bytes     int64
	firstByte time.Time
	// length is the Content-Length. Without one it is 0, and the reverse proxy flushes each write
	// itself.
	length int64
	// closing is set if the connection ends after this response, possibly with unread input.
	closing bool
	// writing orders a keep-alive and the reverse proxy's flush of the headers, which have
	// goroutines of their own.
	writing iolock.Mutex
	// early is nil unless the headers were sent before a server responded.
	early *earlyStream
}

func newReply(w http.ResponseWriter, r *http.Request, g *Gate) *reply {
	control := http.NewResponseController(w)
	return &reply{
		ResponseWriter: w,
		request:        r,
		control:        control,
		gate:           g,
		stall: stallTimer{limit: g.cfg.Limits.Slow, expire: func() {
			_ = control.SetWriteDeadline(sockets.Past) // a connection that is gone needs none
		}},
	}
}

// WriteHeader implements http.ResponseWriter.
func (w *reply) WriteHeader(code int) {
	h := w.Header()
	x := requestOf(w.request.Context())
	old := !w.request.ProtoAtLeast(1, 1)
	if w.early != nil {
		w.lateHeader(code)
		return
	}
	if code < http.StatusOK {
		if code != http.StatusContinue && !old { // 100 is sent when the body is read; HTTP/1.0 has no 1xx
			protocol.DropGateHeaders(h)
			w.ResponseWriter.WriteHeader(code)
		}
		return
	}
	w.code = code
	x.Identify(h)
	w.length, _ = strconv.ParseInt(h.Get("Content-Length"), 10, 64)
	if _, ok := h["Content-Type"]; !ok {
		h["Content-Type"] = nil // or net/http guesses one
	}
	if old {
		h.Del("Trailer")
	}
	// RFC 9112, section 6.1, requires closing after Transfer-Encoding in HTTP/1.0 or together with
	// Content-Length. net/http removes the evidence, so every request that could be one of them
	// closes. After an unread body net/http would read the rest and the next request at once, and
	// panic.
	w.closing = old || len(w.request.TransferEncoding) > 0 && !w.gate.hasPass(w.request) || x.Unread()
	// A gate that reached the wrong node must dial again.
	if w.closing || w.gate.isLast(x) || x.Trusted() && !w.gate.hasPass(w.request) {
		h.Set("Connection", "close")
	}
	w.ResponseWriter.WriteHeader(code)
}

// isLast reports whether a response closes its connection, so that another client gets one. Other
// gates keep theirs.
func (g *Gate) isLast(x *request) bool {
	return g.front.Stopping.Load() || !x.FromGate() && (g.front.Full.Load() || g.cfg.VirtualAddress.Releasing())
}

// finishHTTP1 prepares the connection for what net/http does after the handler returns.
func (w *reply) finishHTTP1(x *request, broken bool) {
	_ = w.control.SetWriteDeadline(time.Now().Add(w.stall.limit)) // for the end of the response
	if w.closing && x.Unread() {
		x.Body.Interrupt(w.control)
	}
	unframed := !w.request.ProtoAtLeast(1, 1) && w.length == 0 || w.Header().Get("Transfer-Encoding") == "identity"
	switch {
	case x.Upload.Conn == nil:
	case broken && unframed:
		x.Upload.Conn.Reset()
	case w.closing && !x.Slow.Load():
		x.Upload.Conn.Linger(w.stall.limit)
	}
}

// Write implements io.Writer.
func (w *reply) Write(p []byte) (int, error) {
	if w.code == 0 {
		w.code = http.StatusOK
	}
	if w.early != nil && w.early.failed {
		w.early.body = append(w.early.body, p[:min(len(p), maxLateError-len(w.early.body))]...)
		return len(p), nil
	}
	if w.bytes == 0 && len(p) > 0 {
		w.firstByte = time.Now()
	}
	w.stall.begin()
	defer w.stall.end()
	n, err := w.ResponseWriter.Write(p)
	w.bytes += int64(n)
	if err == nil && w.bytes < w.length {
		// The rest may take its time; the end goes out by itself, together with the headers if that
		// is all.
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

// writeNow writes and flushes.
func (w *reply) writeNow(p []byte) error {
	w.writing.Lock()
	_, err := w.Write(p)
	w.writing.Unlock()
	return errors.Join(err, w.FlushError())
}

// Unwrap is for http.ResponseController.
func (w *reply) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// Hijack implements http.Hijacker for the reverse proxy, whose copying would not notice that the
// exchange ends.
func (w *reply) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := w.control.Hijack()
	if err != nil {
		return nil, nil, err
	}
	if !requestOf(w.request.Context()).FromGate() { // the reverse proxy adds the server's headers only after this
		requestOf(w.request.Context()).Identify(w.Header())
	}
	context.AfterFunc(w.request.Context(), func() { _ = conn.Close() })
	return &socket{conn, w.stall.limit}, buffered, nil
}

// socket is a client's WebSocket. The client alone must not keep it open, because a switchover
// would wait for it.
type socket struct {
	net.Conn
	// slow is Limits.Slow.
	slow time.Duration
}

// parting is how long a client may keep its half of a WebSocket open after the server has closed
// the other.
const parting = 2 * time.Second

// Write implements io.Writer.
func (s *socket) Write(p []byte) (int, error) {
	_ = s.SetWriteDeadline(time.Now().Add(s.slow)) // a connection that is gone needs none
	return s.Conn.Write(p)
}

// CloseWrite is called by the reverse proxy when the server has closed. It then keeps reading from
// the client.
func (s *socket) CloseWrite() error {
	half, ok := s.Conn.(interface{ CloseWrite() error })
	if !ok {
		return s.Close()
	}
	return errors.Join(s.SetReadDeadline(time.Now().Add(parting)), half.CloseWrite())
}
