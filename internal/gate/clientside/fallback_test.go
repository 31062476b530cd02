// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/metrictest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func fallBackTo(targets ...string) func(*proxy.Config) {
	return func(c *proxy.Config) {
		c.Fallback = &proxy.Fallback{Targets: targets}
		gatetest.SetProbeTimeout(c, gatetest.Patience)
	}
}

// wantFallback sends a completion and checks who served it.
func wantFallback(t *testing.T, n *gatetest.Node, kind, server string) {
	t.Helper()
	res, text := gatetest.Ask(t, n, "POST", gatetest.ChatPath, "{}")
	if res.Header.Get(protocol.HeaderFallback) != kind ||
		res.Header.Get(protocol.HeaderEpoch) != "" ||
		text != server+" epoch= group=default {}" {
		t.Errorf("got %q with %v, want %s as %s", text, res.Header, server, kind)
	}
}

func TestFallback_StandbyServesWhileThePrimaryRefusesConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n1, n2 := w.Add(
			"n1",
			gatetest.Tell("n1", nil),
			fallBackTo(proxy.FallbackStandby),
		), w.Add("n2", gatetest.Tell("n2", nil), fallBackTo(proxy.FallbackStandby))
		n3, dead := w.Add("n3", nil, fallBackTo(proxy.FallbackStandby)), w.Add("dead", gatetest.Echo)
		w.Serve(n1, 7)
		w.SetStandbys("dead", "n2")
		dead.Stop()
		res, text := gatetest.Ask(t, n3, "POST", gatetest.ChatPath, "{}")
		if res.Header.Get(protocol.HeaderFallback) != "" || text != "n1 epoch=7 group=default {}" {
			t.Errorf("with a healthy primary: %s %v", text, res.Header)
		}
		n1.Instance.Close()
		for _, n := range []*gatetest.Node{n1, n2, n3} {
			wantFallback(t, n, proxy.FallbackStandby, "n2")
		}
		n1.Stop()
		wantFallback(t, n3, proxy.FallbackStandby, "n2")
		if got := n2.Gate.Tally("default", 7); got != (serverside.Tally{}) {
			t.Errorf("fallback requests count toward a rollout: %+v", got)
		}
	})
}

func TestFallback_IsOnlyForStatelessRequestsOnItsRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		var available atomic.Bool
		w := gatetest.NewWorld(t)
		w.Add("n2", gatetest.Tell("n2", &calls), func(c *proxy.Config) { c.Instances[0].Available = available.Load })
		entry := w.Add("n3", nil, fallBackTo(proxy.FallbackStandby), gatetest.ShortHold, func(c *proxy.Config) {
			c.Routes = []proxy.Route{{Path: "/fenced", StripPath: true}}
		})
		w.SetStandbys("n2")
		gatetest.Ask(t, entry, "POST", gatetest.ChatPath, "{}") // the standby is being fenced
		available.Store(true)
		for _, path := range []string{"/sleep", "/v1/responses", "/fenced" + gatetest.ChatPath} {
			res, _ := gatetest.Ask(
				t,
				entry,
				"POST",
				path,
				`{"previous_response_id":"r"}`,
				protocol.HeaderFallback,
				proxy.FallbackStandby,
			)
			if res.StatusCode != http.StatusServiceUnavailable {
				t.Errorf("%s: %s", path, res.Status)
			}
		}
		gatetest.Ask(t, entry, "POST", gatetest.ChatPath, "{}", protocol.HeaderGroup, "other")
		if calls.Load() != 0 {
			t.Errorf("the standby got %d requests", calls.Load())
		}
		wantFallback(t, entry, proxy.FallbackStandby, "n2")
	})
}

func TestFallback_LocalServesOnlyWithoutAQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lost atomic.Bool
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Tell("n1", nil), fallBackTo(proxy.FallbackLocal), func(c *proxy.Config) {
			c.Quorum = func() bool { return !lost.Load() }
		})
		done := make(chan struct{})
		go func() {
			defer close(done)
			wantFallback(t, n, proxy.FallbackLocal, "n1")
		}()
		gatetest.Until(t, func() error {
			if n.Held() != 1 {
				return errors.New("the request is not held")
			}
			return nil
		})
		lost.Store(true)
		<-done
	})
}

// A load balancer that got no answer would stop sending requests to the only gate that still
// serves.
func TestFallback_AnswersHealthChecksWithoutAQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := gatetest.NewWorld(t).Add(
			"n1",
			gatetest.Tell("n1", nil),
			fallBackTo(proxy.FallbackLocal),
			gatetest.ShortHold,
			func(c *proxy.Config) { c.Quorum = func() bool { return false } },
		)
		for method, path := range map[string]string{"GET": "/health", "HEAD": "/"} {
			res, _ := gatetest.Ask(t, n, method, path, "")
			if res.StatusCode != http.StatusOK || res.Header.Get(protocol.HeaderFallback) != proxy.FallbackLocal {
				t.Errorf("%s %s: %s with %v", method, path, res.Status, res.Header)
			}
		}
	})
}

func TestFallback_RequestsLeaveAHungPrimaryWhenItsRenewalIsOverdue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, arrived := gatetest.NewWorld(t), make(chan struct{})
		n1 := w.Add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			close(arrived)
			<-r.Context().Done()
		}))
		n2 := w.Add("n2", gatetest.Tell("n2", nil), fallBackTo(proxy.FallbackStandby), func(c *proxy.Config) {
			gatetest.SetProbeTimeout(c, 0)
		})
		w.Serve(n1, 7)
		w.SetStandbys("n2")
		go func() {
			<-arrived
			w.Hang("n1")
			w.See("n2", routing.Primary{Node: "n1", Epoch: 7, Exists: true, Silent: true})
		}()
		wantFallback(t, n2, proxy.FallbackStandby, "n2") // was waiting
		wantFallback(t, n2, proxy.FallbackStandby, "n2") // is new
	})
}

func TestFallback_ARequestLeavesAHungStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, arrived := gatetest.NewWorld(t), make(chan struct{})
		w.Add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			w.Hang("n1")
			close(arrived)
			<-r.Context().Done()
		}))
		n2 := w.Add("n2", gatetest.Tell("n2", nil), fallBackTo(proxy.FallbackStandby))
		w.SetStandbys("n1", "n2")
		wantFallback(t, n2, proxy.FallbackStandby, "n2")
		<-arrived
	})
}

func TestFallback_ARequestThatCrashesServersEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		crash := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == gatetest.ChatPath {
				wait.Elapse(3 * time.Second) // so that it does not just find its server dead
				calls.Add(1)
			}
			panic(http.ErrAbortHandler)
		})
		w := gatetest.NewWorld(t)
		n1 := w.Add("n1", crash, fallBackTo(proxy.FallbackStandby))
		w.Add("n2", crash)
		w.Add("n3", crash)
		w.Serve(n1, 7)
		w.SetStandbys("n2", "n3")
		res, text := gatetest.Ask(t, n1, "POST", gatetest.ChatPath, "{}")
		if res.StatusCode != http.StatusBadGateway || calls.Load() != 3 {
			t.Errorf("%s after %d servers: %s", res.Status, calls.Load(), text)
		}
	})
}

func TestFallback_AStreamResumesOnAStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, first := gatetest.NewWorld(t), gatetest.NewHalfway(t, 15)
		n1 := w.Add("n1", first)
		w.Add("n2", gatetest.NewHalfway(t, 0))
		entry := w.Add("n3", nil, fallBackTo(proxy.FallbackStandby), func(c *proxy.Config) { c.Resume = resume.Same })
		w.Serve(n1, 7)
		w.SetStandbys("n2")
		request := gatetest.Completion(gatetest.ChatPath, `,"temperature":0`)
		got, err := gatetest.Interrupted(t, entry, gatetest.ChatPath, request, func() { close(first.Die) })
		_, want := gatetest.Ask(t, entry, "POST", gatetest.ChatPath, request)
		before, after, marked := strings.Cut(got, ": X-Ha-Fallback: standby\n")
		if err != nil || !marked || gatetest.Normalize(t, before+after) != gatetest.Normalize(t, want) {
			t.Errorf("%v\n%s\nwant\n%s", err, got, want)
		}
	})
}

func TestFallback_TheURLGetsNothingOfTheClientButItsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		remote := gatetest.NewServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			w.Header().Set("Set-Cookie", "account")
			w.Header().Set(protocol.HeaderEpoch, "9")
			fmt.Fprintf(w, "%s %s %s %s",
				r.RequestURI, slices.Sorted(maps.Keys(r.Header)), r.Header["Authorization"], body)
		}))
		defer remote.Close()
		n := gatetest.NewWorld(t).Add("n1", nil, gatetest.ShortHold, func(c *proxy.Config) {
			c.Fallback = &proxy.Fallback{
				Targets:       []string{proxy.FallbackStandby, remote.URL + "/base/v1/"},
				Model:         "big",
				Authorization: func() string { return "Bearer ours" },
			}
		})
		for _, prompt := range []string{"a", strings.Repeat("a", 100<<10)} {
			res, text := gatetest.Ask(
				t,
				n,
				"POST",
				gatetest.TextPath+"?key=secret",
				`{"model":"small","prompt":"`+prompt+`"}`,
				"Content-Type",
				"application/json",
				"Authorization",
				"Bearer secret",
				"X-Api-Key",
				"secret",
				"Cookie",
				"secret",
				"X-Custom",
				"secret",
				protocol.HeaderGroup,
				"default",
			)
			want := `/base/v1/completions [Authorization Content-Length Content-Type User-Agent Via] [Bearer ours] ` +
				`{"model":"big","prompt":"` +
				prompt + `"}`
			if text != want ||
				res.Header.Get(protocol.HeaderFallback) != exchange.FallbackURL ||
				res.Header.Get(protocol.HeaderEpoch)+res.Header.Get("Set-Cookie") != "" {
				t.Errorf("%.200s with %v", text, res.Header)
			}
		}
		res, _ := gatetest.Ask(t, n, "POST", gatetest.TextPath, "{}", "Via", "1.1 hastate-fallback")
		if res.StatusCode != http.StatusServiceUnavailable {
			t.Errorf("another gate's fallback request was passed on: %s", res.Status)
		}
	})
}

func TestFallback_AfterTheURLFailsTheRequestWaitsForAPrimary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		w := gatetest.NewWorld(t)
		remote := gatetest.NewServer(t, http.HandlerFunc(func(res http.ResponseWriter, _ *http.Request) {
			calls.Add(1)
			w.Serve(w.All()[0], 7)
			http.Error(res, "wrong key: ours", http.StatusUnauthorized)
		}))
		defer remote.Close()
		n := w.Add("n1", gatetest.Tell("n1", nil), fallBackTo(remote.URL))
		_, text := gatetest.Ask(t, n, "POST", gatetest.TextPath, "{}")
		if text != "n1 epoch=7 group=default {}" || calls.Load() != 1 {
			t.Errorf("%q after %d requests to the URL", text, calls.Load())
		}
	})
}

func TestFallback_CountersStartAtZero(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := gatetest.NewWorld(t).Add("n1", nil, fallBackTo(proxy.FallbackLocal, "https://fallback.invalid"))
		samples := metrictest.Scrape(t, n.Gate.Collectors()...)
		for _, target := range []string{proxy.FallbackLocal, exchange.FallbackURL} {
			for _, result := range []string{"served", "failed"} {
				series := fmt.Sprintf(`hastate_gate_fallbacks_total{group="default",result=%q,target=%q}`,
					result, target)
				metrictest.Expect(t, samples, map[string]float64{series: 0})
			}
		}
	})
}

func TestFallback_NoVectorsFromAnotherModel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		provider := gatetest.NewServer(t, gatetest.Echo)
		defer provider.Close()
		n := gatetest.NewWorld(t).Add("n1", nil, func(c *proxy.Config) {
			c.Fallback, c.Limits.HoldTime = &proxy.Fallback{
				Targets: []string{provider.URL},
				Model:   "other",
			}, 50*time.Millisecond
		})
		for path, want := range map[string]int{
			gatetest.ChatPath: 200,
			"/v1/embeddings":  503,
			"/api/embed":      503,
			"/v1/rerank":      503,
			"/score":          503,
		} {
			if res, _ := gatetest.Ask(t, n, "POST", path, "{}"); res.StatusCode != want {
				t.Errorf("%s: %d, want %d", path, res.StatusCode, want)
			}
		}
	})
}
