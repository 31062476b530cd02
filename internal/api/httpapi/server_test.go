// SPDX-License-Identifier: Apache-2.0

package httpapi

import (
	"context"
	"log/slog"
	"net"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
)

func TestPlaintextRefusesWebPages(t *testing.T) {
	s := Server{Addresses: []string{"N1.example.com:7001", ":7201"}}
	for host, allowed := range map[string]bool{
		"127.0.0.1:7201":                 true,
		"[::1]:7201":                     true,
		"localhost":                      true,
		"n1:7201":                        true,
		"n1.example.com:7201":            true,
		"hastate.prod.svc:7201":          true,
		"hastate.prod.svc.cluster.local": true,
		"rebound.example:7201":           false,
		"127.0.0.1.example.com":          false,
		"localhost.example.com":          false,
		"example.com.":                   false,
	} {
		r := httptest.NewRequest("GET", "/v1/status", nil)
		r.Host = host
		if err := s.checkBrowser(r); (err == nil) != allowed {
			t.Errorf("host %s: %v, want allowed: %v", host, err, allowed)
		}
		r.Header.Set("Origin", "http://"+host)
		if s.checkBrowser(r) == nil {
			t.Errorf("a page on %s is allowed", host)
		}
	}
}

func TestStalledClientsAreDisconnected(t *testing.T) {
	for name, request := range map[string]string{
		"sends no body":     "POST /v1/clients HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n",
		"reads no response": "GET /v1/openapi.json HTTP/1.1\r\nHost: localhost\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				relay, err := grpc.NewClient("passthrough:///unused",
					grpc.WithTransportCredentials(insecure.NewCredentials()))
				if err != nil {
					t.Fatal(err)
				}
				s := Server{
					Relay:  func(net.Conn) (*grpc.ClientConn, error) { return relay, nil },
					Logger: slog.New(slog.DiscardHandler),
				}
				l := bufconn.Listen(1 << 10)
				ctx, cancel := context.WithTimeout(t.Context(), idleTimeout-time.Second)
				var serving sync.WaitGroup
				defer serving.Wait()
				defer cancel()
				serving.Go(func() { _ = s.Serve(ctx, l) })
				conn, _ := l.Dial()
				defer conn.Close()
				_, _ = conn.Write([]byte(request))
				if !relay.WaitForStateChange(ctx, connectivity.Idle) || ctx.Err() != nil {
					t.Error("the connection and its relay are still open")
				}
			})
		})
	}
}
