// SPDX-License-Identifier: Apache-2.0

package serverside_test

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// endless is a server that works on each request until its connection or stream is closed.
func endless(working *atomic.Int64) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		working.Add(1)
		defer working.Add(-1)
		control := http.NewResponseController(w)
		switch {
		case r.Header.Get("Upgrade") != "":
			gatetest.TakeOver(w, r)
			return
		case r.ProtoMajor == 2:
			w.Header().Set("Content-Type", "application/grpc")
			_ = control.Flush()
		case r.URL.Path == gatetest.ChatPath: // fills the buffers of a client that does not read
			w.Header().Set("Content-Type", "text/event-stream")
			event := []byte(": " + strings.Repeat("x", 8<<10) + "\n\n")
			for {
				if _, err := w.Write(event); err != nil {
					return
				}
			}
		}
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}
}

// The gate may be the only fence of a primary, so a cut must reach the server whatever the clients
// do.
func TestCut_CancelsEveryUpstreamRequest(t *testing.T) {
	for name, cut := range map[string]func(*gatetest.Node){
		"lease lost": func(n *gatetest.Node) { n.Hold(0, true) },
		"drain timeout": func(n *gatetest.Node) {
			n.Hold(0, false)
			n.Gate.Cut("default")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var working atomic.Int64
				w := gatetest.NewWorld(t)
				n := w.Add("n1", endless(&working), gatetest.WithResume(resume.Same), func(c *proxy.Config) {
					c.Limits.HoldTime = 10 * gatetest.Patience
				})
				w.Serve(n, 7)
				requests := []string{
					gatetest.RawRequest("POST", "/small", "x"),
					gatetest.RawRequest("POST", "/large", strings.Repeat("x", buffer.SmallBody+1)),
					"POST /upload HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n",
					"GET / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
					gatetest.RawRequest("POST", gatetest.ChatPath, "{}"),
					gatetest.RawRequest("POST", gatetest.ChatPath,
						gatetest.Completion(gatetest.ChatPath, `,"temperature":0`)),
				}
				for _, text := range requests {
					gatetest.Visit(t, n).Send(text)
				}
				_, err := gatetest.HealthClient(t, n).Watch(t.Context(), &healthpb.HealthCheckRequest{})
				if err != nil {
					t.Fatal(err)
				}
				gatetest.Until(t, gatetest.Equals("requests at the server", working.Load, int64(len(requests)+1)))
				cut(n)
				gatetest.Until(t, gatetest.Equals("requests at the server", working.Load, 0))
				ctx, cancel := context.WithTimeout(t.Context(), gatetest.Patience)
				defer cancel()
				if err := n.Gate.Drained(ctx, "default"); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// A handler that is blocked writing to its client does not keep Drained waiting after a cut.
func TestCut_StalledClientDoesNotDelayDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Echo)
		b := n.Server()
		w.Serve(n, 7)
		n.StartAttempt(t, gatetest.LocalServer)
		n.Gate.Cut("default")
		n.StartAttempt(t, gatetest.LocalServer)
		gatetest.Until(t, gatetest.Equals("running", func() int64 { return int64(n.Gate.Running("default")) }, 1))
		n.ServerSide.Check(time.Now().Add(time.Hour))
		if b.Count().Leased != 1 {
			t.Error("a request that was not cut is forgotten")
		}
	})
}
