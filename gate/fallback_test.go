// SPDX-License-Identifier: Apache-2.0

package gate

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

	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/resume"
)

func fallBackTo(targets ...string) func(*Config) {
	return func(c *Config) { c.Fallback, c.probeTimeout = &Fallback{Targets: targets}, patienceOfTests }
}

func shortHold(c *Config) { c.Limits.HoldTime = 50 * time.Millisecond }

func (w *world) setStandbys(ids ...string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.standbys = ids
}

// wantFallback sends a completion and checks who served it.
func wantFallback(t *testing.T, n *node, kind, server string) {
	t.Helper()
	res, text := ask(t, n, "POST", chatPath, "{}")
	if res.Header.Get(protocol.HeaderFallback) != kind || res.Header.Get(protocol.HeaderEpoch) != "" || text != server+" epoch= group=default {}" {
		t.Errorf("got %q with %v, want %s as %s", text, res.Header, server, kind)
	}
}

// hang makes a node's gate accept new connections and never respond, as a stopped process does.
func (w *world) hang(id string) {
	l := listen(w.t)
	w.t.Cleanup(func() { l.Close() })
	w.mu.Lock()
	defer w.mu.Unlock()
	w.peers = map[string]Peer{id: {Address: l.Addr().String(), Pass: "unused"}}
}

func TestFallback_StandbyServesWhileThePrimaryRefusesConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n1, n2 := w.add("n1", tell("n1", nil), fallBackTo(FallbackStandby)), w.add("n2", tell("n2", nil), fallBackTo(FallbackStandby))
		n3, dead := w.add("n3", nil, fallBackTo(FallbackStandby)), w.add("dead", echo)
		w.serve(n1, 7)
		w.setStandbys("dead", "n2")
		dead.stop()
		if res, text := ask(t, n3, "POST", chatPath, "{}"); res.Header.Get(protocol.HeaderFallback) != "" || text != "n1 epoch=7 group=default {}" {
			t.Errorf("with a healthy primary: %s %v", text, res.Header)
		}
		n1.instance.Close()
		for _, n := range []*node{n1, n2, n3} {
			wantFallback(t, n, FallbackStandby, "n2")
		}
		n1.stop()
		wantFallback(t, n3, FallbackStandby, "n2")
		if got := n2.gate.Tally("default", 7); got != (Tally{}) {
			t.Errorf("fallback requests count toward a rollout: %+v", got)
		}
	})
}

func TestFallback_IsOnlyForStatelessRequestsOnItsRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		var available atomic.Bool
		w := newWorld(t)
		w.add("n2", tell("n2", &calls), func(c *Config) { c.Instances[0].Available = available.Load })
		entry := w.add("n3", nil, fallBackTo(FallbackStandby), shortHold, func(c *Config) { c.Routes = []Route{{Path: "/fenced", StripPath: true}} })
		w.setStandbys("n2")
		ask(t, entry, "POST", chatPath, "{}") // the standby is being fenced
		available.Store(true)
		for _, path := range []string{"/sleep", "/v1/responses", "/fenced" + chatPath} {
			if res, _ := ask(t, entry, "POST", path, `{"previous_response_id":"r"}`, protocol.HeaderFallback, FallbackStandby); res.StatusCode != http.StatusServiceUnavailable {
				t.Errorf("%s: %s", path, res.Status)
			}
		}
		if ask(t, entry, "POST", chatPath, "{}", protocol.HeaderGroup, "other"); calls.Load() != 0 {
			t.Errorf("the standby got %d requests", calls.Load())
		}
		wantFallback(t, entry, FallbackStandby, "n2")
	})
}

func TestFallback_LocalServesOnlyWithoutAQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lost atomic.Bool
		w := newWorld(t)
		n := w.add("n1", tell("n1", nil), fallBackTo(FallbackLocal), func(c *Config) { c.Quorum = func() bool { return !lost.Load() } })
		done := make(chan struct{})
		go func() { defer close(done); wantFallback(t, n, FallbackLocal, "n1") }()
		until(t, func() error {
			if n.gate.client.Held() != 1 {
				return errors.New("the request is not held")
			}
			return nil
		})
		lost.Store(true)
		<-done
	})
}

// A load balancer that got no answer would stop sending requests to the only gate that still serves.
func TestFallback_AnswersHealthChecksWithoutAQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newWorld(t).add("n1", tell("n1", nil), fallBackTo(FallbackLocal), shortHold, func(c *Config) { c.Quorum = func() bool { return false } })
		for method, path := range map[string]string{"GET": "/health", "HEAD": "/"} {
			if res, _ := ask(t, n, method, path, ""); res.StatusCode != http.StatusOK || res.Header.Get(protocol.HeaderFallback) != FallbackLocal {
				t.Errorf("%s %s: %s with %v", method, path, res.Status, res.Header)
			}
		}
	})
}

func TestFallback_RequestsLeaveAHungPrimaryWhenItsRenewalIsOverdue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, arrived := newWorld(t), make(chan struct{})
		n1 := w.add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			close(arrived)
			<-r.Context().Done()
		}))
		n2 := w.add("n2", tell("n2", nil), fallBackTo(FallbackStandby), func(c *Config) { c.probeTimeout = 0 })
		w.serve(n1, 7)
		w.setStandbys("n2")
		go func() {
			<-arrived
			w.hang("n1")
			w.see("n2", Primary{Node: "n1", Epoch: 7, Exists: true, Silent: true})
		}()
		wantFallback(t, n2, FallbackStandby, "n2") // was waiting
		wantFallback(t, n2, FallbackStandby, "n2") // is new
	})
}

func TestFallback_ARequestLeavesAHungStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, arrived := newWorld(t), make(chan struct{})
		w.add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			w.hang("n1")
			close(arrived)
			<-r.Context().Done()
		}))
		n2 := w.add("n2", tell("n2", nil), fallBackTo(FallbackStandby))
		w.setStandbys("n1", "n2")
		wantFallback(t, n2, FallbackStandby, "n2")
		<-arrived
	})
}

func TestFallback_ARequestRunsOnAtMostTwoServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		crash := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == chatPath {
				calls.Add(1)
			}
			panic(http.ErrAbortHandler)
		})
		w := newWorld(t)
		n1 := w.add("n1", crash, fallBackTo(FallbackStandby))
		w.add("n2", crash)
		w.add("n3", crash)
		w.serve(n1, 7)
		w.setStandbys("n2", "n3")
		if res, text := ask(t, n1, "POST", chatPath, "{}"); res.StatusCode != http.StatusBadGateway || calls.Load() != 2 {
			t.Errorf("%s after %d servers: %s", res.Status, calls.Load(), text)
		}
	})
}

func TestFallback_AStreamResumesOnAStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, first := newWorld(t), newHalfway(t, 15)
		n1 := w.add("n1", first)
		w.add("n2", newHalfway(t, 0))
		entry := w.add("n3", nil, fallBackTo(FallbackStandby), func(c *Config) { c.Resume = resume.Same })
		w.serve(n1, 7)
		w.setStandbys("n2")
		request := completion(chatPath, `,"temperature":0`)
		got, err := interrupted(t, entry, chatPath, request, func() { close(first.die) })
		_, want := ask(t, entry, "POST", chatPath, request)
		before, after, marked := strings.Cut(got, ": X-Ha-Fallback: standby\n")
		if err != nil || !marked || plain(t, before+after) != plain(t, want) {
			t.Errorf("%v\n%s\nwant\n%s", err, got, want)
		}
	})
}

func TestFallback_TheURLGetsNothingOfTheClientButItsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		remote := newServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			w.Header().Set("Set-Cookie", "account")
			w.Header().Set(protocol.HeaderEpoch, "9")
			fmt.Fprintf(w, "%s %s %s %s", r.RequestURI, slices.Sorted(maps.Keys(r.Header)), r.Header["Authorization"], body)
		}))
		defer remote.Close()
		n := newWorld(t).add("n1", nil, shortHold, func(c *Config) {
			c.Fallback = &Fallback{Targets: []string{FallbackStandby, remote.URL + "/base/v1/"}, Model: "big", Authorization: func() string { return "Bearer ours" }}
		})
		for _, prompt := range []string{"a", strings.Repeat("a", 100<<10)} {
			res, text := ask(t, n, "POST", textPath+"?key=secret", `{"model":"small","prompt":"`+prompt+`"}`, "Content-Type", "application/json",
				"Authorization", "Bearer secret", "X-Api-Key", "secret", "Cookie", "secret", "X-Custom", "secret", protocol.HeaderGroup, "default")
			want := `/base/v1/completions [Authorization Content-Length Content-Type User-Agent Via] [Bearer ours] {"model":"big","prompt":"` + prompt + `"}`
			if text != want || res.Header.Get(protocol.HeaderFallback) != exchange.FallbackURL || res.Header.Get(protocol.HeaderEpoch)+res.Header.Get("Set-Cookie") != "" {
				t.Errorf("%.200s with %v", text, res.Header)
			}
		}
		if res, _ := ask(t, n, "POST", textPath, "{}", "Via", "1.1 hastate-fallback"); res.StatusCode != http.StatusServiceUnavailable {
			t.Errorf("another gate's fallback request was passed on: %s", res.Status)
		}
	})
}

func TestFallback_AfterTheURLFailsTheRequestWaitsForAPrimary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		w := newWorld(t)
		remote := newServer(t, http.HandlerFunc(func(res http.ResponseWriter, _ *http.Request) {
			calls.Add(1)
			w.serve(w.all()[0], 7)
			http.Error(res, "wrong key: ours", http.StatusUnauthorized)
		}))
		defer remote.Close()
		n := w.add("n1", tell("n1", nil), fallBackTo(remote.URL))
		if _, text := ask(t, n, "POST", textPath, "{}"); text != "n1 epoch=7 group=default {}" || calls.Load() != 1 {
			t.Errorf("%q after %d requests to the URL", text, calls.Load())
		}
	})
}

func TestFallback_CountersStartAtZero(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newWorld(t).add("n1", nil, fallBackTo(FallbackLocal, "https://fallback.invalid"))
		counters := n.counter("fallbacks")
		for _, kind := range []string{FallbackLocal, exchange.FallbackURL} {
			if !counters.DeleteLabelValues("default", kind, "served") || !counters.DeleteLabelValues("default", kind, "failed") {
				t.Errorf("target %s is not exported before its first use", kind)
			}
		}
	})
}
