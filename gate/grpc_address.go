// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"syscall"
)

// grpcAddressError is a gRPC call that found no gRPC server at the instance's address.
type grpcAddressError struct {
	what  string
	cause error
}

func (e *grpcAddressError) Error() string {
	return "the model server " + e.what + ": check --instance-grpc-address"
}

func (e *grpcAddressError) Unwrap() error { return e.cause }

// dialGRPC redirects the connections for an instance's Address to its GRPCAddress.
func dialGRPC(instances []Instance, dial dialFunc) dialFunc {
	separate := map[string]string{}
	for _, in := range instances {
		if in.GRPCAddress != "" {
			separate[in.Address] = in.GRPCAddress
		}
	}
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		other, redirected := separate[address]
		if redirected {
			address = other
		}
		conn, err := dial(ctx, network, address)
		switch {
		case err == nil:
			return &prefaceConn{Conn: conn}, nil
		case redirected:
			return nil, &grpcAddressError{"accepts no connections on its gRPC port", err}
		}
		return nil, err
	}
}

// prefaceConn notices a server that speaks only HTTP/1. Such a server responds to the HTTP/2
// preface with an error, or closes the connection.
type prefaceConn struct {
	net.Conn
	// checked belongs to the transport's read loop.
	checked bool
}

func (c *prefaceConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.checked {
		return n, err
	}
	c.checked = true
	if bytes.HasPrefix(p[:n], []byte("HTTP/")) || n == 0 && (errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)) {
		return 0, &grpcAddressError{what: "did not respond to gRPC on this port"}
	}
	return n, err
}
