// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestProtect_RefusesEverySpellingOfAnAdministrativePath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Tell("n1", &calls), func(c *proxy.Config) {
			c.Protect, c.AllowPaths, c.Routes = true, []string{"GET:/metrics"}, []proxy.Route{
				{Path: "/v1/models", Host: "strip", StripPath: true},
				{Path: "/llm", StripPath: true},
			}
		})
		w.Serve(n, 7)
		send := func(request, host string) string {
			return gatetest.AskRaw(t, n, request+" HTTP/1.1\r\nHost: "+host+"\r\nConnection: close\r\n\r\n")
		}
		for _, target := range []string{
			"/sleep", "/SLEEP", "/%73leep", "/%2573leep", "//sleep", "/sleep/", "/./sleep", "/sleep;x",
			"/sleep?/v1/completions", "http://h/sleep",
			"/v1/completions/../../sleep", "/sleep/../v1/completions", "/v1/models/%2e%2e/%2E%2E/sleep",
			"/v1/models/..%2f..%2fsleep",
			"/v1/models/%252e%252e/sleep", "/v1/models/..%5csleep", "/llm/sleep", "/llm/../v1/completions", "/api/pull",
			"/v2/repository/models/m/unload",
		} {
			for _, method := range []string{"GET ", "POST "} {
				if got := send(method+target, "h"); !strings.HasPrefix(got, "HTTP/1.1 403") {
					t.Errorf("%s%s: %.40q", method, target, got)
				}
			}
		}
		got := send("GET /v1/models/flush_cache", "strip")
		if !strings.HasPrefix(got, "HTTP/1.1 403") || calls.Load() != 0 {
			t.Errorf("a path that is administrative once stripped: %.40q; the server got %d requests",
				got, calls.Load())
		}
		for _, request := range []string{
			"POST /v1/completions", "POST /llm/v1/chat/completions", "GET /v1/models/org%2Fmodel", "GET /metrics",
		} {
			if got := send(request, "h"); !strings.HasPrefix(got, "HTTP/1.1 200") {
				t.Errorf("%s: %.40q", request, got)
			}
		}
		call := httptest.NewRequestWithContext(
			t.Context(),
			http.MethodPost,
			"/inference.GRPCInferenceService/RepositoryModelUnload",
			nil,
		)
		call.ProtoMajor, call.Header["Content-Type"] = 2, []string{"application/grpc"}
		res := httptest.NewRecorder()
		n.Gate.ServeHTTP(res, call)
		if res.Header().Get("Grpc-Status") != "7" {
			t.Errorf("gRPC: %v, want PERMISSION_DENIED", res.Header())
		}
	})
}

func TestGroupHeader_DoesNotEscapeARoute(t *testing.T) {
	limits, fallback := &proxy.ClientLimits{Rate: "1/s"}, &proxy.Fallback{Targets: []string{proxy.FallbackStandby}}
	s := proxy.Settings{
		Group:    "default",
		Fallback: fallback,
		Routes:   []proxy.Route{{Path: "/chat", Group: "chat", Protect: true, Clients: limits}},
	}
	if r := s.RouteFor("chat", "h", "/sleep"); !r.Protect || r.Clients != limits || r.Fallback != nil {
		t.Errorf("named group: %+v", r)
	}
	if r := s.RouteFor("", "h", "/sleep"); r.Protect || r.Clients != nil || r.Fallback != fallback {
		t.Errorf("default route: %+v", r)
	}
	gatetest.TwoSteps(t, gatetest.Tell("n1", nil), func(t *testing.T, _, entry *gatetest.Node) {
		t.Helper()
		_, text := gatetest.Ask(t, entry, "GET", "/", "", "X-HA-Group", "other")
		if text != "n1 epoch=7 group=default " {
			t.Errorf("the header was not ignored: %s", text)
		}
	}, func(c *proxy.Config) { c.IgnoreGroupHeader = true })
}

func TestClientLimits_RefuseInTheCallersFormat(t *testing.T) {
	gatetest.TwoSteps(t, gatetest.Echo, func(t *testing.T, _, entry *gatetest.Node) {
		t.Helper()
		for path, want := range map[string]string{
			gatetest.ChatPath: `"code":"rate_limit_exceeded"`,
			"/v1/messages":    `"type":"rate_limit_error"},"type":"error"}`,
			"/api/chat":       `"error":"group`,
		} {
			if res, text := gatetest.Ask(
				t, entry, "POST", path, "{}", "X-Api-Key", path,
			); res.StatusCode != http.StatusOK {
				t.Errorf("first request to %s: %s", path, text)
			}
			res, text := gatetest.Ask(t, entry, "POST", path, "{}", "X-Api-Key", path)
			after := res.Header.Get("Retry-After")
			if res.StatusCode != http.StatusTooManyRequests ||
				len(after) != len("86400") ||
				!strings.Contains(text, want) {
				t.Errorf("second request to %s: %s, Retry-After %q, %s", path, res.Status, after, text)
			}
		}
	}, func(c *proxy.Config) { c.Clients = &proxy.ClientLimits{Key: "api-key", Rate: "1/day"} })
}

func TestClientLimits_BodySize(t *testing.T) {
	gatetest.TwoSteps(t, gatetest.Echo, func(t *testing.T, _, entry *gatetest.Node) {
		t.Helper()
		for body, want := range map[string]string{
			"Content-Length: 4\r\n\r\n1234":                             "200",
			"Content-Length: 5\r\n\r\n12345":                            "413",
			"Transfer-Encoding: chunked\r\n\r\n4\r\n1234\r\n0\r\n\r\n":  "200",
			"Transfer-Encoding: chunked\r\n\r\n5\r\n12345\r\n0\r\n\r\n": "413",
		} {
			got := gatetest.AskRaw(t, entry, "POST / HTTP/1.1\r\nHost: h\r\nConnection: close\r\n"+body)
			if !strings.HasPrefix(got, "HTTP/1.1 "+want) {
				t.Errorf("%q: %.40q, want %s", body, got, want)
			}
		}
	}, func(c *proxy.Config) { c.Clients = &proxy.ClientLimits{BodyBytes: 4} })
}

func TestClientLimits_AFloodDuringAFailoverRefusesNoOtherClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const places, flood, polite = 32, 100, 5
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Echo, func(c *proxy.Config) {
			c.Limits.Held, c.Clients = places, &proxy.ClientLimits{Key: "api-key"}
		})
		send := func(key string, count int) chan int {
			codes := make(chan int, count)
			for range count {
				go func() {
					res, _, err := gatetest.TryAsk(t, n, "POST", gatetest.ChatPath, "{}", "Authorization",
						"Bearer "+key)
					if err != nil {
						codes <- 0
					} else {
						codes <- res.StatusCode
					}
				}()
			}
			return codes
		}
		settled := func(want int, done ...chan int) {
			gatetest.Until(t, func() error {
				got := int(n.Held())
				for _, codes := range done {
					got += len(codes)
				}
				if got != want {
					return fmt.Errorf("%d of %d requests are held or refused", got, want)
				}
				return nil
			})
		}
		flooder := send("flooder", flood)
		settled(flood, flooder)
		other := send("other", polite)
		settled(flood+polite, flooder, other)
		w.Serve(n, 7)
		for range polite {
			if code := <-other; code != http.StatusOK {
				t.Errorf("the well-behaved client got %d", code)
			}
		}
		codes := map[int]int{}
		for range flood {
			codes[<-flooder]++
		}
		if codes[http.StatusOK] == 0 ||
			codes[http.StatusOK] > places/2 ||
			codes[http.StatusOK]+codes[http.StatusTooManyRequests] != flood {
			t.Errorf("the flooder got %v", codes)
		}
	})
}

func TestClientLimits_AFloodLeavesRoomInTheRetryBuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const flood, size = 64, 2 * buffer.SmallBody
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Echo, func(c *proxy.Config) {
			c.Limits.KeptBytes, c.Clients = flood*size, &proxy.ClientLimits{}
		})
		var clients sync.WaitGroup
		for i := range int64(flood) {
			clients.Go(func() { gatetest.Ask(t, n, "POST", gatetest.ChatPath, strings.Repeat("x", size)) })
			gatetest.Until(t, func() error {
				if n.Held() <= i {
					return fmt.Errorf("request %d is not held", i)
				}
				return nil
			})
		}
		if kept := n.Shared.Kept.Load(); kept != flood*size/2 {
			t.Errorf("one client has %d of %d bytes", kept, flood*size)
		}
		w.Serve(n, 7)
		clients.Wait()
	})
}

func TestClientLimits_HealthChecksAndPreflightsUseNoRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Echo, func(c *proxy.Config) { c.Clients = &proxy.ClientLimits{Rate: "1/day"} })
		w.Serve(n, 7)
		for _, completion := range []int{http.StatusOK, http.StatusTooManyRequests} {
			health, _ := gatetest.Ask(t, n, "GET", "/health", "")
			preflight, _ := gatetest.Ask(t, n, "OPTIONS", gatetest.ChatPath, "", "Access-Control-Request-Method",
				"POST")
			res, _ := gatetest.Ask(t, n, "POST", gatetest.ChatPath, "{}")
			if health.StatusCode != http.StatusOK ||
				preflight.StatusCode != http.StatusOK ||
				res.StatusCode != completion {
				t.Errorf("health check: %s, preflight: %s, completion: %s, want %d",
					health.Status, preflight.Status, res.Status, completion)
			}
		}
		res, _ := gatetest.Ask(t, n, "OPTIONS", gatetest.ChatPath, "{}", "Access-Control-Request-Method", "POST")
		if res.StatusCode != http.StatusTooManyRequests {
			t.Errorf("a preflight with a body: %s", res.Status)
		}
	})
}

// Requests count as soon as the gate works on them.
func TestRequests_CountedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := gatetest.NewPausing()
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Echo, p.In, func(cfg *proxy.Config) { cfg.Limits.Requests = 1 })
		n.ConnectInstance(t)
		w.Serve(n, 7)
		first, second := gatetest.Visit(t, n), gatetest.Visit(t, n)
		p.Next.Store(1)
		first.Send(gatetest.RawRequest("GET", "/1", ""))
		<-p.Here
		second.Send(gatetest.RawRequest("GET", "/2", ""))
		res, err := http.ReadResponse(second.Reader, nil)
		close(p.Onward)
		if err != nil || res.StatusCode != http.StatusServiceUnavailable {
			t.Errorf("a request too many: %v, %v", res, err)
		}
		first.Receives("GET", "GET /1 0")
	})
}

// A request is one, however many attempts it takes.
func TestRequests_SecondAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if calls.Add(1) == 1 {
				panic(http.ErrAbortHandler)
			}
			gatetest.Echo(w, r)
		}), func(cfg *proxy.Config) { cfg.Limits.Requests = 1 })
		w.Serve(n, 7)
		v := gatetest.Visit(t, n)
		v.Send(gatetest.RawRequest("GET", "/", ""))
		v.Receives("GET", "GET / 0")
	})
}

// Orders to a model server, such as Demote, are not for clients; who means the API of the node
// learns where that is.
func TestGate_IsNotTheAPI(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Tell("n1", nil))
		w.Serve(n, 7)
		conn := gatetest.DialGRPC(t, n)
		for _, method := range []string{
			"/hastate.v1.InstanceService/Demote",
			"/hastate.v1.ClusterService/Status",
			"/chat/hastate.v1.InstanceService/Demote",
		} {
			err := conn.Invoke(t.Context(), method, &healthpb.HealthCheckRequest{}, &healthpb.HealthCheckResponse{})
			if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), "this port is the gate") {
				t.Errorf("%s: %v", method, err)
			}
			res, text := gatetest.Ask(t, n, http.MethodPost, method, "")
			if res.StatusCode != http.StatusBadRequest || !strings.Contains(text, "this port is the gate") {
				t.Errorf("%s over HTTP/1.1: %d %s", method, res.StatusCode, text)
			}
		}
	})
}

func TestRequests_Limit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Streaming(nil), func(c *proxy.Config) { c.Limits.Requests = 1 })
		w.Serve(n, 7)
		gatetest.OpenStream(t, n)
		res, text := gatetest.Ask(t, n, "POST", "/", "")
		if res.StatusCode != 503 || !strings.Contains(text, "too many requests in progress") {
			t.Errorf("%d %q", res.StatusCode, text)
		}
	})
}

func TestClientLimits_DailyQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Echo, func(c *proxy.Config) { c.Clients = &proxy.ClientLimits{Rate: "1/day"} })
		w.Serve(n, 7)
		gatetest.Ask(t, n, "POST", gatetest.ChatPath, "{}")
		res, _ := gatetest.Ask(t, n, "POST", gatetest.ChatPath, "{}", "Origin", "https://app.example.org")
		h := res.Header
		if res.StatusCode != http.StatusTooManyRequests ||
			h.Get(protocol.HeaderShouldRetry) != "false" ||
			h.Get("Access-Control-Allow-Origin") != "https://app.example.org" {
			t.Errorf("%d %v", res.StatusCode, h)
		}
		if res, _ := gatetest.Ask(t, n, "GET", "/v1/models", ""); res.StatusCode != http.StatusOK {
			t.Errorf("listing models: %d", res.StatusCode)
		}
	})
}
