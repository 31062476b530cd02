// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"context"
	"errors"
	"net"
	"time"
)

// parting is how long a client may keep its half of a WebSocket open once the instance has ended the other.
const parting = 2 * time.Second

// socket is the connection of a client that speaks WebSocket. The client alone cannot keep it open: a switchover would wait for it, and
// its instance be taken for one that cannot end its work.
type socket struct {
	net.Conn
	// slow is Limits.Slow.
	slow time.Duration
}

// Hijack implements http.Hijacker, for the reverse proxy. Whoever copies may wait for the client: it does not see that the exchange ends.
func (w *reply) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := w.control.Hijack()
	if err != nil {
		return nil, nil, err
	}
	if !exchangeOf(w.ctx).peer { // the reverse proxy adds the server's headers only after this
		exchangeOf(w.ctx).identify(w.Header())
	}
	context.AfterFunc(w.ctx, func() { _ = conn.Close() })
	return &socket{conn, w.patience.limit}, buffered, nil
}

// Write implements io.Writer.
func (s *socket) Write(p []byte) (int, error) {
	_ = s.SetWriteDeadline(time.Now().Add(s.slow)) // a connection that is gone needs none
	return s.Conn.Write(p)
}

// CloseWrite is for the reverse proxy: the instance has ended the connection. It then reads on from the client.
func (s *socket) CloseWrite() error {
	half, ok := s.Conn.(interface{ CloseWrite() error })
	if !ok {
		return s.Close()
	}
	return errors.Join(s.SetReadDeadline(time.Now().Add(parting)), half.CloseWrite())
}
