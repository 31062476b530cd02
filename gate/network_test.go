// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate/internal/base/sockets"
)

// listen listens on a new port: in memory under synctest, and otherwise on loopback.
func listen(t testing.TB) net.Listener {
	t.Helper()
	l, err := sockets.Listen(quietAddress)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// dial connects to an address on the network that listen uses.
func dial(address string) (net.Conn, error) {
	return dialContext(context.Background(), "tcp", address)
}

// dialContext is dial for an http.Transport.
func dialContext(ctx context.Context, _, address string) (net.Conn, error) {
	return sockets.Dial(ctx, &net.Dialer{}, address)
}

// dialGRPC returns a connection to a node's gate, which ends with the test.
func dialGRPC(t *testing.T, n *node) *grpc.ClientConn {
	t.Helper()
	plaintext := grpc.WithTransportCredentials(insecure.NewCredentials())
	conn, err := grpc.NewClient("passthrough:///"+n.address, plaintext, sockets.GRPCDialer())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// newUnstartedServer is httptest.NewUnstartedServer on the network that listen uses.
func newUnstartedServer(t testing.TB, handler http.Handler) *httptest.Server {
	t.Helper()
	return &httptest.Server{Listener: listen(t), Config: &http.Server{Handler: handler}}
}

// newServer is httptest.NewServer on the network that listen uses.
func newServer(t testing.TB, handler http.Handler) *httptest.Server {
	t.Helper()
	server := newUnstartedServer(t, handler)
	server.Start()
	return server
}
