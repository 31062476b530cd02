// SPDX-License-Identifier: Apache-2.0

package server

import (
	"bufio"
	"bytes"
	"context"
	"io"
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
	open, closed := context.WithCancel(r.lease.ended)
	context.AfterFunc(open, func() { _ = conn.Close() })
	early, _ := buffered.Peek(buffered.Reader.Buffered()) // it has that many bytes
	leased := &leasedConn{
		Conn:   conn,
		input:  io.MultiReader(bytes.NewReader(early), conn),
		lease:  r.lease,
		closed: closed,
	}
	leased.activity.noteSent()
	go leased.activity.endWhenIdle(open, r.lease, func() {
		r.cancel(errIdle)
		closed()
	})
	return leased, bufio.NewReadWriter(bufio.NewReader(leased), bufio.NewWriter(leased)), nil
}

// leasedConn sends nothing after its lease has ended.
type leasedConn struct {
	net.Conn

	// input begins with what net/http has read ahead.
	input    io.Reader
	lease    *Lease
	activity activity
	// closed closes the connection, and makes the lease forget it.
	closed context.CancelFunc
}

func (c *leasedConn) Read(p []byte) (int, error) {
	n, err := c.input.Read(p)
	if n > 0 && !isKeepAlive(p) {
		c.activity.noteReceived()
	}
	return n, err
}

func (c *leasedConn) Write(p []byte) (int, error) {
	if err := c.lease.Check(); err != nil {
		return 0, err
	}
	if len(p) > 0 && !isKeepAlive(p) {
		c.activity.noteSent()
	}
	return c.Conn.Write(p)
}

// isKeepAlive reports whether data begins like a WebSocket's ping or pong.
func isKeepAlive(data []byte) bool {
	const ping, pong = 0x89, 0x8a
	return data[0] == ping || data[0] == pong
}

func (c *leasedConn) Close() error {
	defer c.closed()
	return c.Conn.Close()
}
