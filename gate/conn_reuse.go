// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"os"
	"sync"
	"syscall"

	"github.com/hastate/hastate/internal/base/sockets"
)

// settled is a transport that uses no HTTP/1.1 connection again before it has seen that nothing is left in it.
//
// http.Transport offers a connection for the next request just before it looks whether the server has sent more than
// the last answer. Were the next request there first, it would get that as its answer: what was meant for another client.
type settled struct{ *http.Transport }

// settle waits until the transport, which has read an answer to its end, either waits for more, with nothing there, or has
// closed the connection, since there is more.
func settle(conn net.Conn) {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn() // which is not asked while a record is left
	}
	if w, ok := conn.(*observed); ok {
		w.mu.Lock()
		defer w.mu.Unlock()
		for !w.closed && (!w.waiting || !w.empty()) {
			w.changed.Wait()
		}
	}
}

// observed is a connection that knows whether somebody waits for more of it. That somebody reads is not enough: what is left of a
// long answer is still in the socket, and whoever reads may have got it just now.
type observed struct {
	net.Conn
	raw     syscall.RawConn
	mu      sync.Mutex
	changed sync.Cond
	// waiting: the socket was empty, and nothing was taken from it since.
	waiting, closed bool
	// paused makes Read time out at once, which TLS survives. It belongs to the reader.
	paused bool
}

func dialObserved(ctx context.Context, dialer *net.Dialer, address string) (net.Conn, error) {
	conn, err := sockets.Dial(ctx, dialer, address)
	if err != nil || sockets.Substituted() {
		return conn, err
	}
	w := &observed{Conn: conn}
	w.changed.L = &w.mu
	if w.raw, err = conn.(syscall.Conn).SyscallConn(); err != nil { // made by net.Dialer
		_ = conn.Close()
		return nil, err
	}
	return w, nil
}

// Read implements net.Conn, for one at a time.
func (w *observed) Read(p []byte) (int, error) {
	if w.paused {
		return 0, os.ErrDeadlineExceeded
	}
	return w.read(p)
}

// Close implements net.Conn.
func (w *observed) Close() error {
	w.note(&w.closed, true)
	return w.Conn.Close()
}

func (w *observed) note(what *bool, is bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if *what != is {
		*what = is
		w.changed.Broadcast()
	}
}
