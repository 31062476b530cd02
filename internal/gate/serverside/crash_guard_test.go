// SPDX-License-Identifier: Apache-2.0

package serverside_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// crashingPool has servers that drop a request with "poison", and then fail their next health
// check.
type crashingPool struct {
	nodes   []*gatetest.Node
	crashes atomic.Int64
	// cured makes the poison harmless, and hold is called while a server runs a request.
	cured atomic.Bool
	hold  atomic.Pointer[func(*http.Request)]
	down  sync.Map
	// ran has the servers that have crashed with the poison.
	ran sync.Map
}

func newCrashingPool(t *testing.T, change ...func(*proxy.Config)) *crashingPool {
	t.Helper()
	p := &crashingPool{}
	p.nodes = gatetest.NewPool(t, proxy.BalanceSpread, func(id string, w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		input := string(body) + r.URL.RawQuery
		if strings.Contains(input, "poison") && !p.cured.Load() {
			for _, n := range p.nodes { // real servers crash more slowly than records spread
				n.ServerSide.AwaitCrashChecks()
			}
			p.crashes.Add(1)
			p.down.Store(id, true)
			p.ran.Store(id, true)
			if strings.Contains(input, `"stream":true`) { // as vLLM does
				const events = `data: {"error":{"message":"EngineDeadError","code":500}}` + "\n\ndata: [DONE]\n\n"
				wait.Elapse(2 * time.Second) // until it notices that its engine has died
				gatetest.Respond(w, r, "text/event-stream", events)
				return
			}
			panic(http.ErrAbortHandler)
		}
		if strings.HasPrefix(r.URL.Path, "/health") {
			if _, crashed := p.down.Load(id); crashed && !p.cured.Load() {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		} else if hold := p.hold.Load(); hold != nil {
			(*hold)(r)
		}
	}, append(change, gatetest.WithKeys(t), holdBriefly)...)
	return p
}

func holdBriefly(c *proxy.Config) { c.Limits.HoldTime = 5 * time.Second }

func (p *crashingPool) send(t *testing.T, entry *gatetest.Node, body string, status int, want string, crashes int64) {
	t.Helper()
	res, text := gatetest.Ask(t, entry, "POST", gatetest.ChatPath, body, "X-Api-Key", "k1")
	gatetest.Until(t, gatetest.Equals("requests", entry.Requests, 0))
	if res.StatusCode != status || !strings.Contains(text, want) || p.crashes.Load() != crashes {
		t.Fatalf("%d %s after %d crashes, want %d %s after %d",
			res.StatusCode, text, p.crashes.Load(), status, want, crashes)
	}
}

// restart brings all servers back, after the gates have recorded their crashes.
func (p *crashingPool) restart() {
	for _, n := range p.nodes {
		n.ServerSide.AwaitCrashChecks()
		n.Server().EndCrashGrace()
	}
	p.down.Clear()
}

func (p *crashingPool) witness(t *testing.T, id string) *gatetest.Node {
	t.Helper()
	n := p.nodes[0].World.Add(id, nil, gatetest.WithKeys(t), holdBriefly, func(c *proxy.Config) {
		c.Balance = proxy.BalanceSpread
		gatetest.SetProbeTimeout(c, gatetest.Patience)
	})
	gatetest.UntilReports(t, n, 3, func(balance.Server) bool { return true })
	return n
}

func (p *crashingPool) warnings() (lines []string) {
	for _, n := range p.nodes {
		lines = append(lines, n.Gate.Warnings()...)
	}
	return lines
}

// restartAll restarts each server soon after its crash, until the test ends.
func (p *crashingPool) restartAll(t *testing.T) {
	t.Helper()
	var restarts sync.WaitGroup
	t.Cleanup(restarts.Wait)
	restarts.Go(func() {
		for retry.Sleep(t.Context(), 3*time.Second) == nil {
			p.restart()
		}
	})
}

// victims returns how many servers have crashed since the last call.
func (p *crashingPool) victims() (count int) {
	for range p.ran.Range {
		count++
	}
	p.ran.Clear()
	return count
}

func TestCrashGuard_ConfinesARequestAtAnyGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newCrashingPool(t)
		p.restartAll(t)
		first := p.witness(t, "w1")
		p.send(t, first, gatetest.Poison, http.StatusBadGateway, "request_crashes_server", 3)
		if got := p.victims(); got != 2 {
			t.Errorf("it has taken down %d of three servers", got)
		}

		crashes := int64(3)
		for _, entry := range []*gatetest.Node{first, p.witness(t, "w2"), p.nodes[0], p.nodes[1], p.nodes[2]} {
			wait.Elapse(3 * time.Second)
			crashes++
			p.send(t, entry, gatetest.Poison, http.StatusBadGateway, "request_crashes_server", crashes)
			p.send(t, entry, `{"messages":[]}`, http.StatusOK, "", crashes)
		}
		if got := p.victims(); got != 1 {
			t.Errorf("its repetitions have crashed %d servers", got)
		}
		got := strings.Join(p.warnings(), "\n")
		if !strings.Contains(got, `key "web" that were lost in several crashes`) || strings.Contains(got, "secret") {
			t.Errorf("warnings: %s", got)
		}

		p.cured.Store(true)
		p.send(t, first, gatetest.Poison, http.StatusOK, "", crashes)
		wait.Elapse(time.Second)
		if got := p.warnings(); len(got) > 0 {
			t.Errorf("after a success: %q", got)
		}
	})
}

func TestCrashGuard_ACrashInsideAStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const fatal = `{"stream":true,"messages":[{"role":"user","content":"poison"}]}`
		p := newCrashingPool(t)
		entry := p.witness(t, "w1")
		_, text, err := gatetest.TryAsk(t, entry, "POST", gatetest.ChatPath, fatal, "X-Api-Key", "k1")
		if err == nil || p.victims() != 2 {
			t.Errorf("%v after %s and %d crashes", err, text, p.crashes.Load())
		}
	})
}

func TestCrashGuard_NamesTheCauseInsideAStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const fatal = `{"stream":true,"messages":[{"role":"user","content":"poison"}]}`
		p := newCrashingPool(t)
		entry := p.witness(t, "w1")
		var restarts sync.WaitGroup
		defer restarts.Wait()
		restarts.Go(func() {
			for _, crashes := range []int64{2, 3} {
				retry.PollFor(
					t.Context(),
					time.Minute,
					time.Millisecond,
					func() bool { return p.crashes.Load() == crashes },
				)
				wait.Elapse(2500 * time.Millisecond) // after the stream's error, and before its next attempt
				p.restart()
			}
		})
		_, text, _ := gatetest.TryAsk(t, entry, "POST", gatetest.ChatPath, fatal, "X-Api-Key", "k1")
		if !strings.Contains(text, "crashed again with this request") {
			t.Errorf("after %d crashes: %s", p.crashes.Load(), text)
		}
	})
}

func TestCrashGuard_ConfinesNoOtherInput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newCrashingPool(t)
		entry := p.witness(t, "w1")
		for _, want := range []struct {
			value  string
			status int
		}{{"poison", http.StatusServiceUnavailable}, {"water", http.StatusOK}} {
			res, text := gatetest.Ask(t, entry, "POST", gatetest.ChatPath+"?q="+want.value, "{}", "X-Api-Key", "k1")
			if res.StatusCode != want.status {
				t.Errorf("%s: %d %s", want.value, res.StatusCode, text)
			}
		}
	})
}

func TestCrashGuard_AnotherServerReplacesOneThatIsGone(t *testing.T) {
	for name, isExpected := range map[string]bool{"they restart": true, "they are gone": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newCrashingPool(t, func(c *proxy.Config) {
					c.Expects = func(string, string) bool { return isExpected }
				})
				entry := p.witness(t, "w1")
				p.send(t, entry, gatetest.Poison, http.StatusServiceUnavailable, "", 2)
				for _, n := range p.nodes {
					_, crashed := p.ran.Load(n.ID)
					n.SetReady(!crashed)
				}
				p.cured.Store(true)
				wait.Elapse(time.Minute)

				want := map[bool]int{true: http.StatusServiceUnavailable, false: http.StatusOK}[isExpected]
				p.send(t, entry, gatetest.Poison, want, "", 2)
			})
		})
	}
}

func TestCrashGuard_ThePrimaryWaitsForAStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newCrashingPool(t)
		entry := p.witness(t, "w1")
		p.send(t, entry, gatetest.Poison, http.StatusServiceUnavailable, "", 2)
		p.cured.Store(true)

		var crashed string
		for _, n := range p.nodes {
			if _, has := p.ran.Load(n.ID); has {
				crashed = n.ID
			} else {
				n.World.Serve(n, 8)
			}
		}
		world := entry.World
		unbalanced := world.Add("w2", nil, gatetest.WithKeys(t), holdBriefly, gatetest.InferenceGroup)
		world.SetStandbys()
		p.send(t, unbalanced, gatetest.Poison, http.StatusServiceUnavailable, "", 2)
		world.SetStandbys(crashed)
		p.send(t, unbalanced, gatetest.Poison, http.StatusOK, "", 2)
	})
}

func TestCrashGuard_ConfinedRequestsStartInTurns(t *testing.T) {
	for name, queued := range map[string]int{"a server with room": 0, "a full server": 1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var arrived, queue atomic.Int64
				queue.Store(int64(queued))
				server := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
					_, _ = io.Copy(io.Discard, r.Body)
					if r.URL.Path == gatetest.ChatPath {
						arrived.Add(1)
						<-r.Context().Done()
					}
				})
				w := gatetest.NewWorld(t)
				node := w.Add("n1", server, gatetest.InferenceGroup, func(c *proxy.Config) {
					c.Instances[0].Status = func() serverside.InstanceStatus {
						return serverside.InstanceStatus{Steps: 7, Queued: int(queue.Load())}
					}
				})
				w.Serve(node, 7)
				send := func(bodies ...string) {
					for _, body := range bodies {
						gatetest.Visit(t, node).Send(gatetest.RawRequest("POST", gatetest.ChatPath, body))
						wait.Elapse(100 * time.Millisecond)
					}
				}
				want := func(count int) {
					t.Helper()
					if got := arrived.Swap(0); got != int64(count) {
						t.Fatalf("the server has got %d requests, want %d", got, count)
					}
				}

				const other = `{"messages":[]}`
				send(gatetest.Poison, other)
				want(2)
				node.Server().SuspectAllRequests()
				send(gatetest.Poison, gatetest.Poison, other, "{}")
				want(2) // the first, and the one that is not confined

				wait.Elapse(3 * time.Second) // a turn does not pass in the server's queue
				want(1 - queued)
				queue.Store(0)
				wait.Elapse(time.Minute)
				want(queued) // the second copy waits for the end of the first
			})
		})
	}
}

func TestCrashGuard_ANewSuspectSparesTheConfinedRequest(t *testing.T) {
	for _, hasNewSuspect := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			crashed := make(chan struct{})
			var isDown atomic.Bool
			server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				if isDown.Load() {
					w.WriteHeader(http.StatusServiceUnavailable)
				} else if r.URL.Path == gatetest.ChatPath {
					<-crashed
					panic(http.ErrAbortHandler)
				}
			})
			w := gatetest.NewWorld(t)
			node := w.Add("n1", server, gatetest.InferenceGroup)
			w.Serve(node, 7)
			send := func() {
				gatetest.Visit(t, node).Send(gatetest.RawRequest("POST", gatetest.ChatPath, "{}"))
				wait.Elapse(time.Second)
			}
			send()
			node.Server().SuspectAllRequests()
			send() // this copy is confined

			began := time.Now()
			if hasNewSuspect {
				record := attempts.SuspectRecord{ID: "other"}.With(attempts.Crash{Node: "n2"}, began)
				node.Shared.Suspects.Put(record, began)
			}
			wait.Elapse(time.Second)
			isDown.Store(true)
			close(crashed)
			wait.Elapse(time.Second)
			if isBlamed := node.Shared.Suspects.FoundCauseSince(began); isBlamed == hasNewSuspect {
				t.Errorf("with a new suspect: %v; the confined request is blamed: %v", hasNewSuspect, isBlamed)
			}
		})
	}
}

func TestCrashGuard_ARequestThatFindsAServerDeadIsNotBlamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newCrashingPool(t)
		for _, n := range p.nodes {
			n.Server().RenewCrashGrace()
		}
		p.send(t, p.nodes[0], `{"not":"poison"}`, http.StatusServiceUnavailable, "", 3)
		p.restart()
		p.cured.Store(true)
		p.send(t, p.nodes[0], `{"not":"poison"}`, http.StatusOK, "", 3)
	})
}

func TestCrashGuard_AServerThatRestartsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var failed atomic.Bool
		p := newCrashingPool(t, func(c *proxy.Config) {
			c.Instances[0].Status = func() serverside.InstanceStatus {
				return serverside.InstanceStatus{Failed: failed.Load()}
			}
		})
		entry := p.witness(t, "w1")
		failed.Store(true)
		for _, n := range p.nodes {
			n.Server().RenewCrashGrace()
			n.Server().Work() // as its health checks do
		}
		failed.Store(false)
		p.send(t, entry, gatetest.Poison, http.StatusServiceUnavailable, "", 2)
	})
}

func TestCrashGuard_AClientThatLeavesCrashesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		arrived := make(chan struct{})
		nodes := gatetest.NewPool(t, proxy.BalanceSpread, func(_ string, _ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			if r.URL.Path == "/v1/embeddings" {
				arrived <- struct{}{}
				<-r.Context().Done()
			}
		})
		entry, client := nodes[0], &http.Client{
			Transport: &http.Transport{DialContext: gatetest.DialContext, DisableKeepAlives: true},
		}
		for range 20 { // each goes to a random server
			ctx, cancel := context.WithCancel(t.Context())
			var clients sync.WaitGroup
			clients.Go(func() {
				req, _ := http.NewRequestWithContext(
					ctx,
					"POST",
					"http://"+entry.Address+"/v1/embeddings",
					strings.NewReader(`{"input":"slow"}`),
				)
				if res, err := client.Do(req); err == nil {
					res.Body.Close()
					t.Error(res.Status)
				}
			})
			<-arrived
			cancel()
			clients.Wait()
			gatetest.Until(t, gatetest.Equals("requests", entry.Requests, 0))
			if got := entry.Gate.Warnings(); len(got) > 0 {
				t.Fatalf("warnings: %q", got)
			}
		}
	})
}

func TestCrashGuard_WithoutBalancing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		var crashes, attempts atomic.Int64
		var down sync.Map
		var nodes []*gatetest.Node
		server := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			address := r.Context().Value(http.LocalAddrContextKey).(net.Addr).String()
			if r.URL.Path == gatetest.ChatPath {
				attempts.Add(1)
				if _, wasDown := down.Swap(address, true); !wasDown {
					crashes.Add(1)
				}
			}
			if _, crashed := down.Load(address); !crashed {
				return
			}
			if r.URL.Path != gatetest.ChatPath { // a health check has found the crash
				n := attempts.Load()
				w.Serve(nodes[n%2], uint64(7+n))
			}
			panic(http.ErrAbortHandler)
		})
		nodes = []*gatetest.Node{w.Add("n1", server), w.Add("n2", server)}
		entry := w.Add("n3", nil, gatetest.InferenceGroup, func(c *proxy.Config) { c.Limits.HoldTime = time.Second })
		w.Serve(nodes[0], 7)
		w.SetStandbys("n1", "n2")
		for i := range 3 {
			down.Clear() // the servers have restarted
			res, text := gatetest.Ask(t, entry, "POST", gatetest.ChatPath, gatetest.Poison)
			if crashes.Load() > int64(3+i) || res.StatusCode < http.StatusInternalServerError {
				t.Fatalf("request %d: %d %s after %d crashes", i, res.StatusCode, text, crashes.Load())
			}
			for _, n := range nodes {
				gatetest.Until(t, gatetest.Equals("requests", n.Requests, 0))
				n.ServerSide.AwaitCrashChecks()
				n.Server().EndCrashGrace()
			}
		}
	})
}
