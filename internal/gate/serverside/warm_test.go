// SPDX-License-Identifier: Apache-2.0

package serverside_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// warmedWorld has a client's gate with a warm route, a primary that streams until its client
// leaves, and a standby that works on each warming request until the test lets it respond.
type warmedWorld struct {
	*gatetest.World
	entry, primary, standby *gatetest.Node
	received                chan warmingRequest
	warmed                  atomic.Int64
}

type warmingRequest struct {
	*http.Request
	body    string
	respond chan int
}

var longPrompt = strings.Repeat("ka ", 1000)

func newWarmedWorld(t *testing.T) *warmedWorld {
	t.Helper()
	return newWarmedWorldOf(t, "vllm", "vllm")
}

func newWarmedWorldOf(t *testing.T, primaryKind, standbyKind string) *warmedWorld {
	t.Helper()
	w := &warmedWorld{World: gatetest.NewWorld(t), received: make(chan warmingRequest, 8)}
	w.primary = w.Add("a", http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if r.Header.Get("Authorization") == "" {
			out.WriteHeader(http.StatusUnauthorized)
			return
		}
		out.Header().Set("Content-Type", "text/event-stream")
		_ = http.NewResponseController(out).Flush()
		<-r.Context().Done()
	}), func(c *proxy.Config) { c.Instances[0].Kind = primaryKind })
	w.standby = w.Add("b", http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if strings.HasSuffix(r.URL.Path, "/embeddings") {
			return
		}
		got := warmingRequest{r, string(body), make(chan int)}
		w.received <- got
		select {
		case status := <-got.respond:
			out.WriteHeader(status)
		case <-r.Context().Done():
		}
	}), func(c *proxy.Config) {
		c.Instances[0].Kind = standbyKind
		c.Instances[0].Warmed = func() { w.warmed.Add(1) }
	})
	w.entry = w.Add("c", nil, func(c *proxy.Config) {
		c.RewriteHost = true
		c.Routes = []proxy.Route{{Path: "/warm", StripPath: true, Warm: true}, {Path: "/read", Standbys: true}}
	})
	w.SetStandbys("b")
	w.Serve(w.primary, 1)
	return w
}

// stream starts a completion that lasts until the test ends.
func (w *warmedWorld) stream(t *testing.T, path, prompt string, header http.Header) {
	t.Helper()
	body := strings.NewReader(`{"prompt":"` + prompt + `","stream":true,"max_tokens":500}`)
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+w.entry.Address+path, body)
	if err != nil {
		t.Fatal(err)
	}
	req.Header = header
	res, err := gatetest.Browser(t).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = res.Body.Close() })
}

// warm starts a completion and returns the warming request that it causes.
func (w *warmedWorld) warm(t *testing.T, prompt string) (got warmingRequest) {
	t.Helper()
	w.stream(t, "/warm/v1/completions?v=1", prompt, http.Header{"Authorization": {"Bearer tenant"}})
	gatetest.Until(t, func() error {
		select {
		case got = <-w.received:
			return nil
		default:
			return io.ErrNoProgress
		}
	})
	if want := `{"stream":false,"max_tokens":1,"prompt":"` + prompt + `"}`; got.body != want {
		t.Fatalf("the standby got %.70s, want %.70s", got.body, want)
	}
	return got
}

func (r warmingRequest) awaitCanceled(t *testing.T) {
	t.Helper()
	gatetest.Until(t, func() error {
		if r.Context().Err() == nil {
			return fmt.Errorf("the warming request to %s still runs", r.URL)
		}
		return nil
	})
}

func TestWarming_ReachesStandbyDuringStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWarmedWorld(t)
		key := http.Header{"Authorization": {"Bearer tenant"}}
		w.stream(t, "/v1/completions", "another route "+longPrompt, http.Header{
			"Authorization":        key["Authorization"],
			protocol.HeaderWarm:    {"1"},
			protocol.HeaderWarming: {"1"},
		})
		w.stream(t, "/warm/v1/completions", "refused "+longPrompt, http.Header{})
		w.stream(t, "/warm/v1/completions", "short", key)

		got := w.warm(t, longPrompt)
		if got.RequestURI != "/v1/completions?v=1" ||
			got.Header.Get("Authorization") != "Bearer tenant" ||
			got.Host != w.standby.Instance.Listener.Addr().String() {
			t.Errorf("the standby got %s for %s with %v", got.RequestURI, got.Host, got.Header)
		}
		for name := range got.Header {
			if protocol.IsGateHeader(name) && name != protocol.HeaderGroup {
				t.Errorf("the model server got %s", name)
			}
		}
		if busy := w.standby.Gate.Work("default").Busy; !busy || w.standby.Gate.Running("default") != 0 {
			t.Error("warming must excuse a slow canary, and must not count as a client's request")
		}
		got.respond <- http.StatusInternalServerError
		w.warm(t, "second "+longPrompt).respond <- http.StatusOK
		w.warm(t, "third "+longPrompt) // one at a time: the first two have ended
		if n := w.warmed.Load(); n != 1 {
			t.Errorf("the standby was reported warmed %d times, want 1", n)
		}
	})
}

func TestWarming_Yields(t *testing.T) {
	for name, event := range map[string]func(*testing.T, *warmedWorld){
		// Only the standby knows: the primary's host may be lost.
		"to a grant": func(_ *testing.T, w *warmedWorld) { w.See("b", routing.Primary{Epoch: 2, Exists: true}) },
		"to a lease": func(_ *testing.T, w *warmedWorld) { w.standby.Hold(2, false) },
		"to a client": func(t *testing.T, w *warmedWorld) {
			t.Helper()
			gatetest.Ask(t, w.entry, http.MethodPost, "/read/v1/embeddings", "{}")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWarmedWorld(t)
				got := w.warm(t, longPrompt)
				event(t, w)
				got.awaitCanceled(t)
				if w.warmed.Load() != 0 {
					t.Error("a canceled request was reported as warmed")
				}
			})
		})
	}
}

func TestWarming_RefusedByStandbyThatIsNotReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWarmedWorld(t)
		w.standby.SetReady(false)
		res, _ := gatetest.Ask(
			t, w.standby, http.MethodPost, "/v1/completions", "{}", protocol.HeaderPass, w.standby.Gate.Pass(),
			protocol.HeaderWarming, "1", protocol.HeaderGroup, "default",
		)
		if res.Header.Get(protocol.HeaderOutcome) != protocol.OutcomeNotStarted || len(w.received) != 0 {
			t.Errorf("got %s with %v, and the model server got %d requests", res.Status, res.Header, len(w.received))
		}
	})
}

func TestWarming_ClientCannotReachStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWarmedWorld(t)
		res, _ := gatetest.Ask(
			t, w.standby, http.MethodPost, "/v1/embeddings", "{}", protocol.HeaderWarming, "1", protocol.HeaderGroup,
			"default",
		)
		if res.StatusCode != http.StatusUnauthorized || w.warmed.Load() != 0 {
			t.Errorf("got %s, want the primary's 401", res.Status)
		}
	})
}

func TestWarming_OnlyBetweenKnownEngines(t *testing.T) {
	for _, pair := range [][2]string{{"http", "http"}, {"openai", "openai"}, {"grpc", "vllm"}, {"vllm", "http"}} {
		synctest.Test(t, func(t *testing.T) {
			w := newWarmedWorldOf(t, pair[0], pair[1])
			w.stream(t, "/warm/v1/completions", longPrompt, http.Header{"Authorization": {"Bearer tenant"}})
			wait.Elapse(time.Second)
			if len(w.received) != 0 {
				t.Errorf("%v: the standby got a copy of the request", pair)
			}
		})
	}
}
