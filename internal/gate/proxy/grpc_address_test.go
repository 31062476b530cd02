// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestGRPCAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		http1 := gatetest.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, "over HTTP")
		}))
		defer http1.Close()
		listener := gatetest.Listen(t)
		server := grpc.NewServer()
		healthpb.RegisterHealthServer(server, health.NewServer())
		go func() { _ = server.Serve(listener) }()
		defer server.Stop()

		for address, wantError := range map[string]string{
			listener.Addr().String(): "",
			"":                       "did not respond to gRPC on this port: check --instance-grpc-address",
			"127.0.0.1:1":            "accepts no connections on its gRPC port",
		} {
			w := gatetest.NewWorld(t)
			w.Serve(w.Add("n1", http.NotFoundHandler(), func(c *proxy.Config) {
				c.Instances[0].Address, c.Instances[0].GRPCAddress = http1.Listener.Addr().String(), address
			}), 7)
			entry := w.Add("n2", nil, func(c *proxy.Config) {
				if wantError != "" {
					c.Limits.HoldTime = time.Second
				}
			})
			if _, got, err := gatetest.TryAsk(t, entry, "GET", "/", ""); got != "over HTTP" {
				t.Errorf("gRPC address %q: HTTP got %q, %v", address, got, err)
			}
			_, err := gatetest.HealthClient(t, entry).Check(t.Context(), &healthpb.HealthCheckRequest{})
			if (err == nil) != (wantError == "") || err != nil && !strings.Contains(err.Error(), wantError) {
				t.Errorf("gRPC address %q: got %v, want %q", address, err, wantError)
			}
		}
	})
}
