// SPDX-License-Identifier: Apache-2.0

package upstream

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"syscall"
	"time"
)

// grpcAddressError is a gRPC call that found no gRPC server at the instance's address.
type grpcAddressError struct {
	what  string
	cause error
}

func (e *grpcAddressError) Error() string {
	return "the model server " + e.what + ": check --instance-grpc-address, " +
		"or in fleet.yaml give the server {port2} for gRPC"
}

func (e *grpcAddressError) Unwrap() error { return e.cause }

var errNoGRPC = &grpcAddressError{what: "did not respond to gRPC on this port"}

// dialGRPC redirects the connections for a server's Address to its GRPCAddress.
func dialGRPC(servers []Server, dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		redirected := slices.IndexFunc(servers, func(s Server) bool {
			return s.Address == address && s.GRPCAddress != ""
		})
		if redirected >= 0 {
			address = servers[redirected].GRPCAddress
		}
		conn, err := dial(ctx, network, address)
		switch {
		case err == nil:
			return &prefaceConn{Conn: conn, reader: bufio.NewReader(conn)}, nil
		case redirected >= 0:
			return nil, &grpcAddressError{"accepts no connections on its gRPC port", err}
		}
		return nil, err
	}
}

// prefaceConn notices a server that speaks only HTTP/1. Such a server responds to the HTTP/2
// preface with an error, or closes the connection.
type prefaceConn struct {
	net.Conn
	reader  *bufio.Reader
	checked bool
}

func (c *prefaceConn) Read(p []byte) (int, error) { return c.reader.Read(p) }

// Write waits for the response to the preface, which the transport writes before it starts to read.
// Any later, the error would race with that of the request's write to the closed connection.
func (c *prefaceConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if c.checked || err != nil {
		return n, err
	}
	c.checked = true
	_ = c.SetReadDeadline(time.Now().Add(DialTimeout)) // a slower server still gets the request
	start, err := c.reader.Peek(len("HTTP/"))
	if string(start) == "HTTP/" || errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		return n, errNoGRPC
	}
	return n, c.SetReadDeadline(time.Time{})
}
