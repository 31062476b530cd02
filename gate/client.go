// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"strconv"
	"time"

	"github.com/hastate/hastate/internal/base/iolock"
)

// errSlow: the client has sent nothing of its body for too long.
var errSlow = errors.New("timed out reading the request body")

// past is a deadline that ends what is under way.
var past = time.Unix(1, 0)

// patience bounds single reads or writes of a client, not the time between them.
type patience struct {
	limit time.Duration
	// lost ends the read or write that takes too long.
	lost  func()
	timer *time.Timer
}

func (p *patience) begin() {
	if p.timer == nil {
		p.timer = time.AfterFunc(p.limit, p.lost)
		return
	}
	p.timer.Reset(p.limit)
}

func (p *patience) end() { p.timer.Stop() }

// upload is the body as the client sends it. Once the answer has begun it may pause: it is a
// conversation then.
type upload struct {
	io.ReadCloser
	x        *exchange
	trailer  http.Header
	patience patience
}

func newUpload(r *http.Request, control *http.ResponseController, x *exchange, limit time.Duration) *upload {
	return &upload{ReadCloser: r.Body, x: x, trailer: r.Trailer, patience: patience{limit: limit, lost: func() {
		if !x.answered.Load() {
			x.slow.Store(true)
			_ = control.SetReadDeadline(past) // a connection that is gone needs none
		}
	}}}
}

// Read implements io.Reader.
func (u *upload) Read(p []byte) (n int, err error) {
	defer func() {
		if errors.Is(err, io.EOF) {
			dropReserved(u.trailer) // net/http has just filled it
		}
	}()
	u.x.goOn(true)
	if u.x.grpc || u.x.answered.Load() {
		return u.ReadCloser.Read(p)
	}
	u.patience.begin()
	n, err = u.ReadCloser.Read(p)
	u.patience.end()
	if u.x.slow.Load() {
		return n, os.ErrDeadlineExceeded
	}
	return n, err
}

// reply is the answer on its way to the client.
type reply struct {
	http.ResponseWriter
	// ctx is that of the exchange.
	ctx      context.Context
	control  *http.ResponseController
	patience patience
	gate     *Gate
	// code is that of the answer, 0 before there is one; bytes are those of its body.
	code  int
	bytes int64
	// firstByte is when the first byte of the body was written, zero before that.
	firstByte time.Time
	// length is what the headers say of it, 0 if they say nothing: the reverse proxy flushes such answers itself.
	length int64
	// request is the client's. closing: the connection ends after this response, possibly with unread input.
	request *http.Request
	closing bool
	// writing orders a keep-alive and the reverse proxy's flush of the headers, which have goroutines of their own.
	writing iolock.Mutex
}

func newReply(w http.ResponseWriter, r *http.Request, g *Gate) *reply {
	control := http.NewResponseController(w)
	return &reply{ResponseWriter: w, ctx: r.Context(), request: r, control: control, gate: g, patience: patience{limit: g.cfg.Limits.Slow, lost: func() {
		_ = control.SetWriteDeadline(past) // a connection that is gone needs none
	}}}
}

// WriteHeader implements http.ResponseWriter.
func (w *reply) WriteHeader(code int) {
	h, x, old := w.Header(), exchangeOf(w.ctx), !w.request.ProtoAtLeast(1, 1)
	if code < http.StatusOK {
		if code != http.StatusContinue && !old { // 100 is sent when the body is read; HTTP/1.0 has no 1xx
			dropOurs(h)
			w.ResponseWriter.WriteHeader(code)
		}
		return
	}
	w.code = code
	x.identify(h)
	w.length, _ = strconv.ParseInt(h.Get("Content-Length"), 10, 64)
	if _, ok := h["Content-Type"]; !ok {
		h["Content-Type"] = nil // or net/http guesses one
	}
	if old {
		h.Del("Trailer")
	}
	// RFC 9112, section 6.1, requires closing after Transfer-Encoding in HTTP/1.0 or together with
	// Content-Length. net/http removes the evidence, so every request that could be one of them closes.
	// After an unread body net/http would read the rest and the next request at once, and panic.
	w.closing = old || len(w.request.TransferEncoding) > 0 && !w.gate.fromGate(w.request) || x.unread()
	if w.closing || w.gate.last(x) || x.trusted() && !w.gate.fromGate(w.request) { // a gate that reached the wrong node must dial again
		h.Set("Connection", "close")
	}
	w.ResponseWriter.WriteHeader(code)
}

// finishHTTP1 prepares the connection for what net/http does after the handler returns.
func (w *reply) finishHTTP1(x *exchange, broken bool) {
	_ = w.control.SetWriteDeadline(time.Now().Add(w.patience.limit)) // for the end of the response
	if w.closing && x.unread() {
		x.body.leave(w.control)
	}
	unframed := !w.request.ProtoAtLeast(1, 1) && w.length == 0 || w.Header().Get("Transfer-Encoding") == "identity"
	switch {
	case x.conn == nil:
	case broken && unframed:
		x.conn.reset()
	case w.closing && !x.slow.Load():
		x.conn.lingerTime.Store(int64(w.patience.limit))
	}
}

// Write implements io.Writer.
func (w *reply) Write(p []byte) (int, error) {
	if w.code == 0 {
		w.code = http.StatusOK
	}
	if w.bytes == 0 && len(p) > 0 {
		w.firstByte = time.Now()
	}
	w.patience.begin()
	defer w.patience.end()
	n, err := w.ResponseWriter.Write(p)
	if w.bytes += int64(n); err == nil && w.bytes < w.length {
		err = w.control.Flush() // the rest may take its time; the end goes out by itself, together with the headers if that is all
	}
	return n, err
}

// FlushError is for http.ResponseController.
func (w *reply) FlushError() error {
	w.writing.Lock()
	defer w.writing.Unlock()
	w.patience.begin()
	defer w.patience.end()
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
