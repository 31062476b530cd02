// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"net"
	"net/http"
	"testing"
)

// pipes listens without a network, so that a test can run in a bubble of testing/synctest: its
// clock does not run while this machine stands still, and costs no time.
type pipes chan net.Conn

func (p pipes) Accept() (net.Conn, error) {
	if conn, open := <-p; open {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (p pipes) Close() error {
	close(p)
	return nil
}

func (p pipes) Addr() net.Addr { return &net.TCPAddr{} }

func (p pipes) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	near, far := net.Pipe()
	select {
	case p <- far:
		return near, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// over lets a client speak over pipes.
func (c *client) over(p pipes) { c.http.Transport.(*http.Transport).DialContext = p.dial }

// offline opens a preset that speaks HTTP with a fake, without a network, until the end of the
// test.
func offline(t *testing.T, name string, f *fake) Server {
	t.Helper()
	if f.missing.status == 0 {
		f.missing = fastAPI
	}
	p, server, served := make(pipes), &http.Server{Handler: f}, make(chan error)
	go func() { served <- server.Serve(p) }()
	t.Cleanup(func() {
		if err := errors.Join(server.Close(), <-served); !errors.Is(err, http.ErrServerClosed) {
			t.Error(err)
		}
	})
	s := open(t, name, Config{Target: "http://fake"})
	s.(interface{ over(p pipes) }).over(p)
	return s
}
