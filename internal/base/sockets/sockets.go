// SPDX-License-Identifier: Apache-2.0

// Package sockets opens the TCP listeners and connections of nodes and clients. It is the one place
// where tests on fake time substitute an in-memory network: a goroutine that waits on a real socket
// stops fake time.
package sockets

import (
	"context"
	"net"
	"time"

	"google.golang.org/grpc"
)

// Network is a substitute for the kernel's TCP.
type Network interface {
	// Active reports whether the calling goroutine uses this network.
	Active() bool
	Listen(address string) (net.Listener, error)
	Dial(ctx context.Context, d *net.Dialer, address string) (net.Conn, error)
}

// Substitute is nil except in test binaries, which set it before any test runs.
var Substitute Network

// Substituted reports whether the calling goroutine uses the substitute.
func Substituted() bool { return Substitute != nil && Substitute.Active() }

// Listen listens on a TCP address.
func Listen(address string) (net.Listener, error) {
	if Substituted() {
		return Substitute.Listen(address)
	}
	return net.Listen("tcp", address)
}

// Dial connects to a TCP address with the settings of d.
func Dial(ctx context.Context, d *net.Dialer, address string) (net.Conn, error) {
	if Substituted() {
		return Substitute.Dial(ctx, d, address)
	}
	return d.DialContext(ctx, "tcp", address)
}

// GRPCDialer makes a gRPC client use the substitute, if there is one.
func GRPCDialer() grpc.DialOption {
	if !Substituted() {
		return grpc.EmptyDialOption{}
	}
	return grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		return Dial(ctx, &net.Dialer{}, address)
	})
}

// Past is a deadline that ends the reads or writes in progress.
var Past = time.Unix(1, 0)

// Silence is what TCP knows about the other end of a connection.
type Silence struct {
	// Unacknowledged is for how long it has acknowledged nothing of the data that waits for it.
	Unacknowledged time.Duration
	// MissedProbes counts the consecutive keep-alive probes that it has not answered.
	MissedProbes int
}

// Monitored is a connection that can tell its Silence.
type Monitored interface {
	net.Conn
	Silence() (_ Silence, open bool)
}
