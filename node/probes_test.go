// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/observe/probe"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func opensHTTP(t *testing.T) *Node {
	t.Helper()
	cfg := single(t.TempDir())
	cfg.HTTPListen = "127.0.0.1:0"
	return opens(t, cfg)
}

// servesHTTP has the HTTP port of a node served until the test ends.
func servesHTTP(t *testing.T, n *Node) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- n.serveHTTP(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// TestHTTP_IdleConnections: connections that never finish a request neither starve a probe nor pile
// up.
func TestHTTP_IdleConnections(t *testing.T) {
	for name, sent := range map[string]string{"silent": "", "partial request": "GET /livez HTTP/1.1\r\n"} {
		t.Run(name, func(t *testing.T) {
			n := opensHTTP(t)
			n.httpServer.ReadHeaderTimeout, n.httpServer.ReadTimeout = time.Hour, time.Hour // no timeout makes room
			var open atomic.Int32
			n.httpServer.ConnState = func(_ net.Conn, s http.ConnState) {
				switch s {
				case http.StateNew:
					open.Add(1)
				case http.StateClosed:
					open.Add(-1)
				}
			}
			servesHTTP(t, n)
			for range 3 * probe.MaxConnections {
				conn, err := net.Dial("tcp", n.HTTPAddress())
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = conn.Close() }()
				_, _ = io.WriteString(conn, sent) // it may have been closed already
			}
			res, err := (&http.Client{Timeout: 20 * time.Second}).Get("http://" + n.HTTPAddress() + "/livez")
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			if res.StatusCode != http.StatusOK {
				t.Errorf("the probe got %s", res.Status)
			}
			wait.Until(t, 20*time.Second, func() error {
				if open.Load() > probe.MaxConnections {
					return errors.New("more connections are open than the limit allows")
				}
				return nil
			})
		})
	}
}

// TestHTTP_KeptConnections: a balancer that keeps each connection after its answer takes none from
// the next one who asks.
func TestHTTP_KeptConnections(t *testing.T) {
	n := opensHTTP(t)
	servesHTTP(t, n)
	for i := range 2 * probe.MaxConnections {
		conn, err := net.Dial("tcp", n.HTTPAddress())
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		if err := conn.SetDeadline(time.Now().Add(20 * time.Second)); err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(conn, "GET /livez HTTP/1.1\r\nHost: n1\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Read(make([]byte, 1)); err != nil {
			t.Fatalf("question %d: %v", i, err)
		}
	}
}
