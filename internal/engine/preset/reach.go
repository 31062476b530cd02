// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
)

// errRefused: nothing listens on the port, on any address of the host.
var errRefused = errors.New("connection refused: check that the server is running and listens on this port")

// maxAddresses bounds the addresses of a host name that are tried.
const maxAddresses = 8

// dialTimeout bounds what goes on when the request that it was for has ended: it takes the place of
// the next.
const dialTimeout = 3 * time.Second

// dial connects to host:port. It is refused only if all addresses of the host refuse: "localhost"
// may be refused on ::1 and merely slow on 127.0.0.1.
func dial(ctx context.Context, _, addr string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: dialTimeout}
	conn, err := sockets.Dial(ctx, &dialer, addr)
	if err == nil || !sockets.Refused(err) {
		return conn, err
	}
	host, port, serr := net.SplitHostPort(addr)
	if serr != nil {
		return nil, serr
	}
	ips, lerr := net.DefaultResolver.LookupHost(ctx, host)
	if lerr != nil {
		return nil, lerr
	}
	if len(ips) > 1 {
		for _, ip := range ips[:min(len(ips), maxAddresses)] {
			conn, err = sockets.Dial(ctx, &dialer, net.JoinHostPort(ip, port))
			if err == nil || !sockets.Refused(err) {
				return conn, err
			}
		}
	}
	return nil, fmt.Errorf("%s: %w", addr, errRefused)
}

// dialWatched returns dial for connections that put a token into broken when the server ends them.
// broken may be nil.
func dialWatched(broken chan struct{}) func(ctx context.Context, network, addr string) (net.Conn, error) {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil || broken == nil {
			return conn, err
		}
		return &watchedConn{Conn: conn, broken: broken}, nil
	}
}

type watchedConn struct {
	net.Conn
	broken chan struct{}
}

// Read implements net.Conn.
func (c *watchedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err != nil && !errors.Is(err, net.ErrClosed) {
		retry.Wake(c.broken)
	}
	return n, err
}

// inWords is an error of the network or of TLS with what to do about it. The original stays in
// the chain, without the URL, which the caller names.
func inWords(err error) error {
	if address, ok := errors.AsType[*url.Error](err); ok {
		err = address.Err
	}
	var (
		unknown x509.UnknownAuthorityError
		name    x509.HostnameError
		invalid x509.CertificateInvalidError
		record  tls.RecordHeaderError
	)
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("request timed out: %w", err)
	case errors.Is(err, http.ErrSchemeMismatch), errors.As(err, &record):
		return fmt.Errorf("the server does not speak TLS on this port: use http:// (%w)", err)
	case errors.As(err, &unknown):
		return fmt.Errorf(
			"the server's certificate is signed by an untrusted CA: set the CA file to that CA's certificate (%w)",
			err,
		)
	case errors.As(err, &name):
		return fmt.Errorf("the server's certificate is for another name: "+
			"use a name that the certificate lists, or set server_name (%w)",
			err)
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return fmt.Errorf(
			"the server's certificate has expired, or is not valid yet: renew it, and check the clocks (%w)",
			err,
		)
	}
	return err
}
