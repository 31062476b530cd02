// SPDX-License-Identifier: Apache-2.0

// Package dataconn opens connections for many bytes beside the gRPC call that is about them.
//
// gRPC cuts what it sends into frames of 16 KiB, and hands each from goroutine to goroutine: a state of 1 GiB takes
// three times the processor of what it takes to copy it. So a call that has much to send gives its caller a ticket. The
// caller connects once more, to the same port and with the same credentials, and shows the ticket in place of
// HTTP/2's preface. Where that is not possible, behind a proxy say, the bytes go through the call.
package dataconn

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"

	"google.golang.org/grpc/credentials"
)

const (
	// preface begins a connection for data. HTTP/2's is longer and begins with "PRI * HT".
	preface = "HA-DATA\n"
	// ticketBytes are enough that nobody guesses one.
	ticketBytes = 32
)

type ticket [ticketBytes]byte

// Desk takes the connections for data from those that come to a gRPC server. The zero value is ready.
type Desk struct {
	mu sync.Mutex
	// waiting are the calls that wait for a connection, each with room for one. Guarded by mu.
	waiting map[ticket]chan<- net.Conn
}

// Accept issues a ticket, has it told to the caller, and waits until ctx ends for the connection that shows it. The
// connection belongs to whoever called Accept.
func (d *Desk) Accept(ctx context.Context, tell func(ticket []byte) error) (net.Conn, error) {
	var id ticket
	_, _ = rand.Read(id[:]) // never fails
	came := make(chan net.Conn, 1)
	d.mu.Lock()
	if d.waiting == nil {
		d.waiting = map[ticket]chan<- net.Conn{}
	}
	d.waiting[id] = came
	d.mu.Unlock()
	err := tell(id[:])
	if err == nil {
		select {
		case conn := <-came:
			return conn, nil
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	if d.take(id) == nil { // it came just now
		err = errors.Join(err, (<-came).Close())
	}
	return nil, fmt.Errorf("wait for a data connection: %w", err)
}

// take returns whoever waits for a ticket, which is not valid any more; nil: nobody.
func (d *Desk) take(id ticket) chan<- net.Conn {
	d.mu.Lock()
	defer d.mu.Unlock()
	came := d.waiting[id]
	delete(d.waiting, id)
	return came
}

// Credentials are those of a gRPC server that has this Desk.
func (d *Desk) Credentials(c credentials.TransportCredentials) credentials.TransportCredentials {
	return deskCredentials{c, d}
}

type deskCredentials struct {
	credentials.TransportCredentials
	desk *Desk
}

func (c deskCredentials) Clone() credentials.TransportCredentials {
	return deskCredentials{c.TransportCredentials.Clone(), c.desk}
}

// ServerHandshake looks at the first bytes behind the handshake. gRPC bounds how long that may take, and closes the
// connection after an error but ErrConnDispatched.
func (c deskCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		return nil, nil, err //nolint:wrapcheck // gRPC compares it
	}
	first := make([]byte, len(preface))
	if _, err := io.ReadFull(conn, first); err != nil {
		return nil, nil, io.EOF // whoever only looks whether the port is open: gRPC says nothing
	}
	if string(first) != preface {
		return &begun{conn, first}, info, nil
	}
	var id ticket
	if _, err := io.ReadFull(conn, id[:]); err != nil {
		return nil, nil, fmt.Errorf("read the ticket of a data connection: %w", err)
	}
	came := c.desk.take(id)
	if came == nil {
		return nil, nil, errors.New("the ticket of a data connection is invalid or expired")
	}
	came <- conn
	return nil, nil, credentials.ErrConnDispatched
}

// begun is a connection of which the first bytes were read.
type begun struct {
	net.Conn
	first []byte
}

func (b *begun) Read(p []byte) (int, error) {
	if len(b.first) == 0 {
		return b.Conn.Read(p)
	}
	n := copy(p, b.first)
	b.first = b.first[n:]
	return n, nil
}
