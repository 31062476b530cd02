// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"io"
	"net"
	"time"
)

type connKey struct{}

// withConn makes the client's connection available to its requests.
func withConn(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, admittedOf(conn))
}

// linger half-closes the connection and discards input until the client closes too (RFC 9112,
// section 9.6). Closing with unread input sends a reset, which can destroy the response.
func (a *admitted) linger(limit time.Duration) {
	half, ok := a.Conn.(interface{ CloseWrite() error })
	if !ok || half.CloseWrite() != nil || a.SetReadDeadline(time.Now().Add(limit)) != nil {
		return
	}
	defer context.AfterFunc(a.listening, func() { _ = a.SetReadDeadline(time.Now().Add(lastCall)) })() // on shutdown
	_, _ = io.Copy(io.Discard, a.Conn)                                                                 // it ends at EOF, a reset or the deadline
}

// reset aborts the connection. That is the only way to mark a response without framing as incomplete.
func (a *admitted) reset() {
	if tcp, ok := a.Conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // fails only if it is closed already
	}
	_ = a.Conn.Close()
}

// unread reports whether an HTTP/1 request has a body that was not read to its end.
func (x *exchange) unread() bool { return x.uploads && (x.body == nil || !x.body.ended.Load()) }

// clientLeft reports whether the client of an unread request has disconnected. net/http notices
// that only after the body. A FIN queues behind the upload, so what has arrived is read and kept.
func (x *exchange) clientLeft() bool {
	for x.conn != nil && x.unread() {
		if readable, closed := x.conn.poll(); closed || !readable || !x.body.readMore() {
			return closed
		}
	}
	return false
}
