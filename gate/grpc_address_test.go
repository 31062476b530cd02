// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

func TestGRPCAddress(t *testing.T) {
	http1 := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "over HTTP") }))
	defer http1.Close()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	healthpb.RegisterHealthServer(server, health.NewServer())
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()
	closed := httptest.NewServer(nil)
	closed.Close()

	for address, wantError := range map[string]string{
		listener.Addr().String():        "",
		"":                              "did not respond to gRPC on this port: check --instance-grpc-address",
		closed.Listener.Addr().String(): "accepts no connections on its gRPC port",
	} {
		w := newWorld(t)
		w.serve(w.add("n1", http.NotFoundHandler(), func(c *Config) {
			c.Instances[0].Address, c.Instances[0].GRPCAddress = http1.Listener.Addr().String(), address
		}), 7)
		entry := w.add("n2", nil, func(c *Config) {
			if wantError != "" {
				c.Limits.HoldTime = time.Second
			}
		})
		if _, got, err := tryAsk(t, entry, "GET", "/", ""); got != "over HTTP" {
			t.Errorf("gRPC address %q: HTTP got %q, %v", address, got, err)
		}
		_, err := grpcClient(t, entry).Check(t.Context(), &healthpb.HealthCheckRequest{})
		if (err == nil) != (wantError == "") || err != nil && !strings.Contains(err.Error(), wantError) {
			t.Errorf("gRPC address %q: got %v, want %q", address, err, wantError)
		}
	}
}

// The transport reports whichever of its reader and writer fails first, so the preface's write must fail.
func TestDialGRPC_FailsBeforeTheRequest(t *testing.T) {
	for _, response := range []string{"", "HTTP/1.1 400 Bad Request\r\n\r\n"} {
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			_, _ = server.Read(make([]byte, 64))
			_, _ = io.WriteString(server, response)
		}()
		conn, err := dialGRPC(nil, func(context.Context, string, string) (net.Conn, error) { return client, nil })(t.Context(), "tcp", "server")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(conn, "preface"); !errors.Is(err, errNoGRPC) {
			t.Errorf("after %q: %v", response, err)
		}
		_ = conn.Close()
	}
}

func TestPrefaceConn_ServerThatWaitsForTheRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer client.Close()
		go func() {
			defer server.Close()
			_, _ = io.CopyN(io.Discard, server, int64(len("preface"+"request")))
			_, _ = io.WriteString(server, "response")
		}()
		conn := &prefaceConn{Conn: client, reader: bufio.NewReader(client)}
		for _, part := range []string{"preface", "request"} {
			if _, err := io.WriteString(conn, part); err != nil {
				t.Fatalf("writing the %s: %v", part, err)
			}
		}
		if got, err := io.ReadAll(conn); string(got) != "response" || err != nil {
			t.Errorf("read %q, %v", got, err)
		}
	})
}
