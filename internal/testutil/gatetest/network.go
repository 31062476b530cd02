// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// quietAddress is where gates and servers listen. Other tests dial ports of 127.0.0.1 that were
// theirs a moment ago.
const quietAddress = "127.0.0.2:0"

// Listen listens on a new port: in memory under synctest, and otherwise on loopback.
func Listen(t testing.TB) net.Listener {
	t.Helper()
	wait.OutlastDrains(t)
	l, err := sockets.Listen(quietAddress)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// Dial connects to an address on the network that Listen uses.
func Dial(address string) (net.Conn, error) {
	return DialContext(context.Background(), "tcp", address)
}

// DialContext is Dial for an http.Transport.
func DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	return sockets.Dial(ctx, &net.Dialer{}, address)
}

// NewUnstartedServer is httptest.NewUnstartedServer on the network that Listen uses.
func NewUnstartedServer(t testing.TB, handler http.Handler) *httptest.Server {
	t.Helper()
	return &httptest.Server{Listener: Listen(t), Config: &http.Server{Handler: handler}}
}

// NewServer is httptest.NewServer on the network that Listen uses.
func NewServer(t testing.TB, handler http.Handler) *httptest.Server {
	t.Helper()
	server := NewUnstartedServer(t, handler)
	server.Start()
	return server
}
