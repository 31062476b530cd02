// SPDX-License-Identifier: Apache-2.0

package upstream

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/gate/dialect"
)

// http1Conn is an HTTP/1.1 connection of http.Transport, above TLS if there is any.
type http1Conn struct {
	net.Conn
	// written counts bytes; uploading is set while the current request has a body, retired by
	// closesAfter.
	written   atomic.Int64
	uploading atomic.Bool
	retired   atomic.Bool
	closed    chan struct{}
	closeOnce sync.Once
}

// Read implements net.Conn. tls.Conn returns one record per call, so a burst of events would cost
// one write to the client each. Read therefore adds the records that tls.Conn has already buffered.
func (c *http1Conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if secure, ok := c.Conn.(*tls.Conn); ok && err == nil {
		socket := secure.NetConn().(*socket) // see dialSocket
		socket.paused = true
		for err == nil && n < len(p) {
			var more int
			more, err = secure.Read(p[n:])
			n += more
		}
		socket.paused = false
		if errors.Is(err, os.ErrDeadlineExceeded) {
			err = nil
		}
	}
	return n, err
}

// Write implements net.Conn. A server may respond to an upload and close without reading it.
// http.Transport would report the write error and discard the response, so the error waits until
// the transport has read the response, or failed to, and closes the connection.
func (c *http1Conn) Write(p []byte) (int, error) {
	n, err := writeBatched(c.Conn, p)
	c.written.Add(int64(n))
	if err != nil && c.uploading.Load() {
		<-c.closed
	}
	return n, err
}

// ReadFrom implements io.ReaderFrom. Without it, http.Transport allocates a buffer for each upload.
func (c *http1Conn) ReadFrom(body io.Reader) (int64, error) {
	space := uploadBuffers.Get().(*uploadBuffer)
	defer uploadBuffers.Put(space)
	return io.CopyBuffer(struct{ io.Writer }{c}, body, space[:uploadBytes])
}

// Close implements net.Conn.
func (c *http1Conn) Close() error {
	c.closeOnce.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// closesAfter reports whether a connection must not be reused although the response allows it.
// llama-server announces Keep-Alive and closes after every stream; a POST sent just then would be
// lost. uvicorn does that after the 500 for an exception.
func closesAfter(res *http.Response) bool {
	if res.StatusCode == http.StatusInternalServerError {
		return true
	}
	return res.Header["Keep-Alive"] != nil && dialect.SSE.Frames(res)
}

// delivery tracks one call of RoundTrip. It belongs to the goroutine of that call, except that its
// dials read takesTurns and needsConn.
type delivery struct {
	// takesTurns is set if maxDials applies.
	takesTurns bool
	// needsConn is set while the request waits for a connection.
	needsConn atomic.Bool

	connected bool
	// conn is the latest connection, nil for HTTP/2; before is what earlier requests wrote to it.
	conn   *http1Conn
	before int64
}

type deliveryKey struct{}

// sent reports whether the request may have reached the server.
func (d *delivery) sent() bool {
	return d.connected && (d.conn == nil || d.conn.written.Load() != d.before)
}

// refuseReplay is a Transport.Proxy that never selects a proxy. The transport calls it before each
// of its own attempts, and would otherwise replay an idempotent request on every pooled connection.
func refuseReplay(r *http.Request) (*url.URL, error) {
	if d, ok := r.Context().Value(deliveryKey{}).(*delivery); ok && d.sent() {
		return nil, errors.New("the server closed the connection without a response")
	}
	return nil, nil //nolint:nilnil // connect directly
}

// awaitIdle waits until the transport has either found the connection empty, or closed it because
// of surplus data.
func awaitIdle(conn net.Conn) {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn() // TLS reads the socket only when it has no record buffered
	}
	if w, ok := conn.(*socket); ok {
		w.mu.Lock()
		defer w.mu.Unlock()
		for !w.closed && (!w.waiting || !w.empty()) {
			w.changed.Wait()
		}
	}
}

// socket is a TCP connection that knows whether its reader is blocked. A reader that is running may
// just have taken the rest of a long response.
type socket struct {
	net.Conn
	raw     syscall.RawConn
	mu      sync.Mutex
	changed sync.Cond
	// waiting is set if the socket was empty, and nothing has been read from it since.
	waiting bool
	closed  bool
	// batch collects what is written during writeBatched, and is otherwise nil.
	batch []byte
	// paused makes Read time out at once, which TLS survives. It belongs to the reader.
	paused bool
	// reading belongs to the reader too.
	reading readCall
}

func dialSocket(ctx context.Context, dialer *net.Dialer, address string) (net.Conn, error) {
	conn, err := sockets.Dial(ctx, dialer, address)
	if err != nil || sockets.Substituted() {
		return conn, err
	}
	w := &socket{Conn: conn}
	w.changed.L = &w.mu
	w.raw, err = conn.(syscall.Conn).SyscallConn()
	if err != nil { // made by net.Dialer
		_ = conn.Close()
		return nil, err
	}
	return w, nil
}

// Read implements net.Conn. Calls must not overlap.
func (w *socket) Read(p []byte) (int, error) {
	if w.paused {
		return 0, os.ErrDeadlineExceeded
	}
	return w.read(p)
}

// Close implements net.Conn.
func (w *socket) Close() error {
	w.note(&w.closed, true)
	return w.Conn.Close()
}

func (w *socket) note(what *bool, is bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if *what != is {
		*what = is
		w.changed.Broadcast()
	}
}
