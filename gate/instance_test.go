// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"io"
	"net/http"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/routing"
	"github.com/hastate/hastate/gate/internal/serverside"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/base/sockets"
)

// endless is a server that works on each request until its connection or stream is closed.
func endless(working *atomic.Int64) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		working.Add(1)
		defer working.Add(-1)
		control := http.NewResponseController(w)
		switch {
		case r.Header.Get("Upgrade") != "":
			takeOver(w, r)
			return
		case r.ProtoMajor == 2:
			w.Header().Set("Content-Type", "application/grpc")
			_ = control.Flush()
		case r.URL.Path == chatPath: // fills the buffers of a client that does not read
			w.Header().Set("Content-Type", "text/event-stream")
			for event := []byte(": " + strings.Repeat("x", 8<<10) + "\n\n"); ; {
				if _, err := w.Write(event); err != nil {
					return
				}
			}
		}
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}
}

// The gate may be the only fence of a primary, so a cut must reach the server whatever the clients do.
func TestCut_CancelsEveryUpstreamRequest(t *testing.T) {
	for name, cut := range map[string]func(*node){
		"lease lost":    func(n *node) { n.hold(0, true) },
		"drain timeout": func(n *node) { n.hold(0, false); n.gate.Cut("default") },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var working atomic.Int64
				w := newWorld(t)
				n := w.add("n1", endless(&working), routed(resume.Same), func(c *Config) { c.Limits.HoldTime = 10 * patienceOfTests })
				w.serve(n, 7)
				requests := []string{
					rawRequest("POST", "/small", "x"),
					rawRequest("POST", "/large", strings.Repeat("x", buffer.SmallBody+1)),
					"POST /upload HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n",
					"GET / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
					rawRequest("POST", chatPath, "{}"),
					rawRequest("POST", chatPath, completion(chatPath, `,"temperature":0`)),
				}
				for _, text := range requests {
					visit(t, n).send(text)
				}
				if _, err := grpcClient(t, n).Watch(t.Context(), &healthpb.HealthCheckRequest{}); err != nil {
					t.Fatal(err)
				}
				until(t, equals("requests at the server", working.Load, int64(len(requests)+1)))
				cut(n)
				until(t, equals("requests at the server", working.Load, 0))
				ctx, cancel := context.WithTimeout(t.Context(), patienceOfTests)
				defer cancel()
				if err := n.gate.Drained(ctx, "default"); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// A handler that is blocked writing to its client does not keep Drained waiting after a cut.
func TestCut_StalledClientDoesNotDelayDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", echo)
		b := n.gate.server.Server("default")
		w.serve(n, 7)
		startAttempt(t, n.gate, localServer)
		n.gate.Cut("default")
		startAttempt(t, n.gate, localServer)
		until(t, equals("running", func() int64 { return int64(n.gate.Running("default")) }, 1))
		if n.gate.server.Check(time.Now().Add(time.Hour)); b.Count().Leased != 1 {
			t.Error("a request that was not cut is forgotten")
		}
	})
}

// startAttempt registers an attempt that never makes progress.
func startAttempt(t *testing.T, g *Gate, server attempts.Server) {
	t.Helper()
	a := &exchange.Attempt{Request: &exchange.Exchange{Config: g.shared, Owner: unresponsive{}}, Server: server, Epoch: 7}
	a.Start(t.Context(), attempts.Leased)
	a.BeginWait(sockets.Past)
	g.shared.Attempts.Add(a)
	t.Cleanup(func() { a.End(); g.shared.Attempts.Remove(a) })
}

// unresponsive owns an attempt that cannot be repeated, and does not end when it is canceled.
type unresponsive struct{ exchange.Owner }

func (unresponsive) Handle(a *exchange.Attempt, e exchange.Event) attempts.Action {
	action, _ := e.Apply(a, e.State(a), false)
	return action
}

var localServer = attempts.Server{Group: "default"}

// The halves have copies of these types. A field that is added to only one of a pair would be dropped.
func TestInternalTypes_HaveTheSameFields(t *testing.T) {
	for public, internal := range map[reflect.Type]reflect.Type{
		reflect.TypeFor[Instance](): reflect.TypeFor[serverside.Instance](), reflect.TypeFor[GroupRouting](): reflect.TypeFor[routing.Group](),
	} {
		if public.NumField() != internal.NumField() {
			t.Errorf("%v has %d fields, and %v has %d", public, public.NumField(), internal, internal.NumField())
		}
	}
}
