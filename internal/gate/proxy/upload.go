// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bufio"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"os"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/sockets"
)

// stallTimer bounds single reads or writes of a client, not the time between them.
type stallTimer struct {
	limit time.Duration
	// expire ends the read or write that takes too long.
	expire func()
	// timer is nil until the first begin.
	timer *time.Timer
}

// begin starts the timer for one read or write.
func (t *stallTimer) begin() {
	if t.timer == nil {
		t.timer = time.AfterFunc(t.limit, t.expire)
	} else {
		t.timer.Reset(t.limit)
	}
}

// end stops the timer.
func (t *stallTimer) end() { t.timer.Stop() }

// maxPeek is how much of a body one peek may read.
const maxPeek = 64 << 10

// upload is the body as the client sends it. It times out if the client stalls, but may pause once
// the response has begun, as in a two-way stream.
type upload struct {
	io.ReadCloser
	call *request
	// ahead is nil until arrivesWithin. All reads then pass through it.
	ahead *lookahead
	// arriving is the map that net/http fills with the trailers. That may happen in a peek, while the
	// gate copies the request, so the request has a map of its own.
	arriving http.Header
	// trailer is that map. It gets the values when Read reaches the end of the body.
	trailer http.Header
	stall   stallTimer
}

// openUpload sets up the reading of the client's body. It is called at most once.
func (c *content) openUpload() *upload {
	call := c.call
	timeOut := func() {
		if call.Answered.Load() {
			return
		}
		call.Slow.Store(true)
		_ = call.reply.control.SetReadDeadline(sockets.Past) // it fails only if the connection is gone
	}
	c.upload = &upload{
		ReadCloser: c.r.Body,
		call:       call,
		arriving:   c.r.Trailer,
		trailer:    c.r.Trailer.Clone(),
		stall:      stallTimer{limit: call.reply.stall.limit, expire: timeOut},
	}
	c.r.Trailer = c.upload.trailer
	return c.upload
}

// arrivesWithin reports whether the next part of the body, or its end, arrives in time. No attempt
// may have started.
func (u *upload) arrivesWithin(limit time.Duration) bool {
	if u.ahead == nil {
		size := int64(maxPeek)
		if u.call.Length > 0 {
			size = min(size, u.call.Length)
		}
		u.ahead = &lookahead{buffered: bufio.NewReaderSize(u.ReadCloser, int(size))}
	}
	u.call.Upload.Expects = false // net/http sends 100 Continue at the first read
	_, arrived := u.ahead.peek(1, limit)
	return arrived
}

// Read implements io.Reader.
func (u *upload) Read(p []byte) (int, error) {
	const askForBody = true
	u.call.Upload.Resolve(askForBody) // sends 100 Continue if the client waits for it

	n, err := u.readWithTimeout(p)
	if errors.Is(err, io.EOF) {
		maps.Copy(u.trailer, u.arriving)
		dropReserved(u.trailer)
	}
	return n, err
}

// continueFirst returns out with a hook that sends the client its 100 Continue before the proxy passes
// on an informational response. Both use the reply's headers, and they run in different goroutines.
func continueFirst(out *http.Request, call *request) *http.Request {
	trace := &httptrace.ClientTrace{
		Got1xxResponse: func(int, textproto.MIMEHeader) error {
			const askForBody = true
			call.Upload.Resolve(askForBody)
			return nil
		},
	}
	return out.WithContext(httptrace.WithClientTrace(out.Context(), trace))
}

// readWithTimeout fails if the client stalls. gRPC, and a request whose response has begun, may be
// two-way streams and have no timeout.
func (u *upload) readWithTimeout(p []byte) (int, error) {
	source := io.Reader(u.ReadCloser)
	if u.ahead != nil {
		source = u.ahead
	}
	if u.call.GRPC || u.call.Answered.Load() {
		return source.Read(p)
	}
	u.stall.begin()
	n, err := source.Read(p)
	u.stall.end()
	if u.call.Slow.Load() {
		return n, os.ErrDeadlineExceeded
	}
	return n, err
}

// lentBody is a request's body as the reverse proxy gets it. The proxy closes it before it returns.
// Closing net/http's own would wait for the rest of the upload, and so delay an early response.
type lentBody struct {
	source io.Reader
	closed atomic.Bool
}

// lendBody returns the request with a lentBody.
func lendBody(r *http.Request) *http.Request {
	if r.ContentLength == 0 || r.Body == nil {
		return r
	}
	lent := *r
	lent.Body = &lentBody{source: r.Body}
	return &lent
}

// Read implements io.Reader.
func (b *lentBody) Read(p []byte) (int, error) {
	if b.closed.Load() {
		return 0, http.ErrBodyReadAfterClose
	}
	return b.source.Read(p)
}

// Close implements io.Closer.
func (b *lentBody) Close() error {
	b.closed.Store(true)
	return nil
}
