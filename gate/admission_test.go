// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/internal/buffer"
)

func TestProtect_RefusesEverySpellingOfAnAdministrativePath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		w := newWorld(t)
		n := w.add("n1", tell("n1", &calls), func(c *Config) {
			c.Protect, c.AllowPaths, c.Routes = true, []string{"GET:/metrics"}, []Route{{Path: "/v1/models", Host: "strip", StripPath: true}, {Path: "/llm", StripPath: true}}
		})
		w.serve(n, 7)
		send := func(request, host string) string {
			return raw(t, n, request+" HTTP/1.1\r\nHost: "+host+"\r\nConnection: close\r\n\r\n")
		}
		for _, target := range []string{
			"/sleep", "/SLEEP", "/%73leep", "/%2573leep", "//sleep", "/sleep/", "/./sleep", "/sleep;x", "/sleep?/v1/completions", "http://h/sleep",
			"/v1/completions/../../sleep", "/sleep/../v1/completions", "/v1/models/%2e%2e/%2E%2E/sleep", "/v1/models/..%2f..%2fsleep",
			"/v1/models/%252e%252e/sleep", "/v1/models/..%5csleep", "/llm/sleep", "/llm/../v1/completions", "/api/pull", "/v2/repository/models/m/unload",
		} {
			for _, method := range []string{"GET ", "POST "} {
				if got := send(method+target, "h"); !strings.HasPrefix(got, "HTTP/1.1 403") {
					t.Errorf("%s%s: %.40q", method, target, got)
				}
			}
		}
		if got := send("GET /v1/models/flush_cache", "strip"); !strings.HasPrefix(got, "HTTP/1.1 403") || calls.Load() != 0 {
			t.Errorf("a path that is administrative once stripped: %.40q; the server got %d requests", got, calls.Load())
		}
		for _, request := range []string{"POST /v1/completions", "POST /llm/v1/chat/completions", "GET /v1/models/org%2Fmodel", "GET /metrics"} {
			if got := send(request, "h"); !strings.HasPrefix(got, "HTTP/1.1 200") {
				t.Errorf("%s: %.40q", request, got)
			}
		}
		call := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/inference.GRPCInferenceService/RepositoryModelUnload", nil)
		call.ProtoMajor, call.Header["Content-Type"] = 2, []string{"application/grpc"}
		res := httptest.NewRecorder()
		if n.gate.ServeHTTP(res, call); res.Header().Get("Grpc-Status") != "7" {
			t.Errorf("gRPC: %v, want PERMISSION_DENIED", res.Header())
		}
	})
}

func TestGroupHeader_DoesNotEscapeARoute(t *testing.T) {
	limits, fallback := &ClientLimits{Rate: "1/s"}, &Fallback{Targets: []string{FallbackStandby}}
	s := Settings{Group: "default", Fallback: fallback, Routes: []Route{{Path: "/chat", Group: "chat", Protect: true, Clients: limits}}}
	if r, _ := s.route("chat", "h", "/sleep"); !r.Protect || r.Clients != limits || r.Fallback != nil {
		t.Errorf("named group: %+v", r)
	}
	if r, _ := s.route("", "h", "/sleep"); r.Protect || r.Clients != nil || r.Fallback != fallback {
		t.Errorf("default route: %+v", r)
	}
	twoSteps(t, tell("n1", nil), func(t *testing.T, _, entry *node) {
		t.Helper()
		if _, text := ask(t, entry, "GET", "/", "", "X-HA-Group", "other"); text != "n1 epoch=7 group=default " {
			t.Errorf("the header was not ignored: %s", text)
		}
	}, func(c *Config) { c.IgnoreGroupHeader = true })
}

func TestClientLimits_RefuseInTheCallersFormat(t *testing.T) {
	twoSteps(t, echo, func(t *testing.T, _, entry *node) {
		t.Helper()
		for path, want := range map[string]string{
			chatPath: `"code":"rate_limit_exceeded"`, "/v1/messages": `"type":"rate_limit_error"},"type":"error"}`, "/api/chat": `"error":"group`,
		} {
			if res, text := ask(t, entry, "POST", path, "{}", "X-Api-Key", path); res.StatusCode != http.StatusOK {
				t.Errorf("first request to %s: %s", path, text)
			}
			res, text := ask(t, entry, "POST", path, "{}", "X-Api-Key", path)
			if after := res.Header.Get("Retry-After"); res.StatusCode != http.StatusTooManyRequests || len(after) != len("86400") || !strings.Contains(text, want) {
				t.Errorf("second request to %s: %s, Retry-After %q, %s", path, res.Status, after, text)
			}
		}
	}, func(c *Config) { c.Clients = &ClientLimits{Key: "api-key", Rate: "1/day"} })
}

func TestClientLimits_BodySize(t *testing.T) {
	twoSteps(t, echo, func(t *testing.T, _, entry *node) {
		t.Helper()
		for body, want := range map[string]string{
			"Content-Length: 4\r\n\r\n1234": "200", "Content-Length: 5\r\n\r\n12345": "413",
			"Transfer-Encoding: chunked\r\n\r\n4\r\n1234\r\n0\r\n\r\n": "200", "Transfer-Encoding: chunked\r\n\r\n5\r\n12345\r\n0\r\n\r\n": "413",
		} {
			if got := raw(t, entry, "POST / HTTP/1.1\r\nHost: h\r\nConnection: close\r\n"+body); !strings.HasPrefix(got, "HTTP/1.1 "+want) {
				t.Errorf("%q: %.40q, want %s", body, got, want)
			}
		}
	}, func(c *Config) { c.Clients = &ClientLimits{BodyBytes: 4} })
}

func TestClientLimits_AFloodDuringAFailoverRefusesNoOtherClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const places, flood, polite = 32, 100, 5
		w := newWorld(t)
		n := w.add("n1", echo, func(c *Config) { c.Limits.Held, c.Clients = places, &ClientLimits{Key: "api-key"} })
		send := func(key string, count int) chan int {
			codes := make(chan int, count)
			for range count {
				go func() {
					if res, _, err := tryAsk(t, n, "POST", chatPath, "{}", "Authorization", "Bearer "+key); err != nil {
						codes <- 0
					} else {
						codes <- res.StatusCode
					}
				}()
			}
			return codes
		}
		settled := func(want int, done ...chan int) {
			until(t, func() error {
				got := int(n.gate.client.Held())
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
		w.serve(n, 7)
		for range polite {
			if code := <-other; code != http.StatusOK {
				t.Errorf("the well-behaved client got %d", code)
			}
		}
		codes := map[int]int{}
		for range flood {
			codes[<-flooder]++
		}
		if codes[http.StatusOK] == 0 || codes[http.StatusOK] > places/2 || codes[http.StatusOK]+codes[http.StatusTooManyRequests] != flood {
			t.Errorf("the flooder got %v", codes)
		}
	})
}

func TestClientLimits_AFloodLeavesRoomInTheRetryBuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const flood, size = 64, 2 * buffer.SmallBody
		w := newWorld(t)
		n := w.add("n1", echo, func(c *Config) { c.Limits.KeptBytes, c.Clients = flood*size, &ClientLimits{} })
		var clients sync.WaitGroup
		for i := range int64(flood) {
			clients.Go(func() { ask(t, n, "POST", chatPath, strings.Repeat("x", size)) })
			until(t, func() error {
				if n.gate.client.Held() <= i {
					return fmt.Errorf("request %d is not held", i)
				}
				return nil
			})
		}
		if kept := n.gate.shared.Kept.Load(); kept != flood*size/2 {
			t.Errorf("one client has %d of %d bytes", kept, flood*size)
		}
		w.serve(n, 7)
		clients.Wait()
	})
}

func TestRouteOptions_AreValidated(t *testing.T) {
	targets := func(names ...string) *Fallback { return &Fallback{Targets: names} }
	for want, s := range map[string]Settings{
		`route 0: unknown target "spare"`: {Routes: []Route{{Fallback: targets("spare")}}},
		"listed twice":                    {Fallback: targets("local", "local")},
		"at the end":                      {Fallback: targets("https://a.example", "local")},
		"must not contain credentials":    {Fallback: targets("https://u:secret@a.example")},
		"invalid URL":                     {Fallback: targets("ftp://a.example")},
		"needs a URL":                     {Fallback: &Fallback{Targets: []string{"local"}, Model: "m"}},
		"the default route: invalid rate": {Clients: &ClientLimits{Rate: "often"}},
		"body size":                       {Clients: &ClientLimits{BodyBytes: -1}},
		"route 0 matches every request":   {Fallback: targets("local"), Routes: []Route{{Group: "g"}}},
		"without protect":                 {AllowPaths: []string{"/a"}},
		"invalid path pattern":            {Protect: true, AllowPaths: []string{"a"}},
	} {
		if err := s.Validate(); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestClientLimits_HealthChecksAndPreflightsUseNoRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", echo, func(c *Config) { c.Clients = &ClientLimits{Rate: "1/day"} })
		w.serve(n, 7)
		for _, completion := range []int{http.StatusOK, http.StatusTooManyRequests} {
			health, _ := ask(t, n, "GET", "/health", "")
			preflight, _ := ask(t, n, "OPTIONS", chatPath, "", "Access-Control-Request-Method", "POST")
			res, _ := ask(t, n, "POST", chatPath, "{}")
			if health.StatusCode != http.StatusOK || preflight.StatusCode != http.StatusOK || res.StatusCode != completion {
				t.Errorf("health check: %s, preflight: %s, completion: %s, want %d", health.Status, preflight.Status, res.Status, completion)
			}
		}
		if res, _ := ask(t, n, "OPTIONS", chatPath, "{}", "Access-Control-Request-Method", "POST"); res.StatusCode != http.StatusTooManyRequests {
			t.Errorf("a preflight with a body: %s", res.Status)
		}
	})
}
