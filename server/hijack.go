// SPDX-License-Identifier: Apache-2.0

package server

import (
	"bufio"
	"context"
	"net"
	"net/http"
)

// Hijack implements http.Hijacker, as for a WebSocket. The connection ends with the lease, even if
// it outlives its handler.
func (r *leasedResponse) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	if err := r.lease.Check(); err != nil {
		return nil, nil, err
	}
	conn, buffered, err := http.NewResponseController(r.ResponseWriter).Hijack()
	if err != nil {
		return nil, nil, err
	}
	r.begun = true
	leased := &leasedConn{
		Conn:  conn,
		lease: r.lease,
		stop:  context.AfterFunc(r.lease.ended, func() { _ = conn.Close() }),
	}
	return leased, bufio.NewReadWriter(buffered.Reader, bufio.NewWriter(leased)), nil
}

// leasedConn sends nothing after its lease has ended.
type leasedConn struct {
	net.Conn

	lease *Lease
	// stop makes the lease forget the connection.
	stop func() bool
}

func (c *leasedConn) Write(p []byte) (int, error) {
	if err := c.lease.Check(); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

func (c *leasedConn) Close() error {
	c.stop()
	return c.Conn.Close()
}
