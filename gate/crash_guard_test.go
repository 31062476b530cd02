// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hastate/hastate/gate/internal/balance"
)

const poison = `{"messages":[{"role":"user","content":"secret poison"}]}`

// crashingPool has servers that drop a request with "poison", and then fail their next health check.
type crashingPool struct {
	nodes   []*node
	crashes atomic.Int64
	// cured makes the poison harmless, and hold is called while a server runs a request.
	cured atomic.Bool
	hold  atomic.Pointer[func()]
}

func newCrashingPool(t *testing.T, change ...func(*Config)) *crashingPool {
	t.Helper()
	p := &crashingPool{}
	var down sync.Map
	p.nodes = newPool(t, BalanceSpread, func(id string, w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if strings.Contains(string(body), "poison") && !p.cured.Load() {
			p.crashes.Add(1)
			down.Store(id, true)
			panic(http.ErrAbortHandler)
		} else if strings.HasPrefix(r.URL.Path, "/health") {
			if _, crashed := down.Load(id); crashed && !p.cured.Load() {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		} else if hold := p.hold.Load(); hold != nil {
			(*hold)()
		}
	}, append(change, withKeys(t))...)
	return p
}

func (p *crashingPool) send(t *testing.T, entry *node, body string, status int, want string, crashes int64) {
	t.Helper()
	res, text := ask(t, entry, "POST", chatPath, body, "X-Api-Key", "k1")
	until(t, equals("requests", entry.gate.requests.Load, 0))
	if res.StatusCode != status || !strings.Contains(text, want) || p.crashes.Load() != crashes {
		t.Fatalf("%d %s after %d crashes, want %d %s after %d", res.StatusCode, text, p.crashes.Load(), status, want, crashes)
	}
}

func TestCrashGuard_RefusesAfterTheThirdCrashAtAnyGate(t *testing.T) {
	p := newCrashingPool(t)
	witness := func(id string) *node {
		n := p.nodes[0].w.add(id, nil, withKeys(t), func(c *Config) { c.Balance, c.probeTimeout = BalanceSpread, patienceOfTests })
		untilReports(t, n, 3, func(balance.Server) bool { return true })
		return n
	}
	p.send(t, witness("w1"), poison, http.StatusBadGateway, "", 2)
	second := witness("w2")
	p.send(t, second, poison, http.StatusBadGateway, "", 3) // it is not retried
	for _, entry := range []*node{second, witness("w3"), p.nodes[0]} {
		p.send(t, entry, poison, http.StatusBadRequest, "request_crashes_server", 3)
		p.send(t, entry, `{"messages":[]}`, http.StatusOK, "", 3)
	}
	if got := strings.Join(second.gate.Warnings(), "\n"); !strings.Contains(got, `key "web" that crashed three`) || strings.Contains(got, "secret") {
		t.Errorf("warnings: %s", got)
	}
}

func TestCrashGuard_KeepsTheLastServer(t *testing.T) {
	p := newCrashingPool(t, func(c *Config) { c.Limits.HoldTime = 300 * time.Millisecond })
	entry := p.nodes[0]
	p.send(t, entry, poison, http.StatusBadGateway, "", 2)
	for _, n := range p.nodes[1:] {
		defer n.gate.Withdraw(t.Context(), "default")()
	}
	until(t, equals("servers", func() int64 { return int64(len(entry.gate.pools["default"].servers())) }, 1))
	p.send(t, entry, poison, http.StatusServiceUnavailable, "only while another server is healthy", 2)
	p.send(t, entry, "{}", http.StatusOK, "", 2)
}

// Bystanders of two crashes are suspects too. They take turns, so that none can be blamed for another, and one success clears each.
func TestCrashGuard_BystandersAreServed(t *testing.T) {
	p := newCrashingPool(t)
	bodies := []string{`{"a":"poison"}`, `{"b":"poison"}`}
	for i, body := range bodies {
		p.send(t, p.nodes[i], body, http.StatusBadGateway, "", int64(2*i+2))
	}
	p.cured.Store(true)
	var running atomic.Int64
	release := make(chan struct{})
	p.hold.Store(new(func() { running.Add(1); <-release }))
	var clients sync.WaitGroup
	for i, body := range bodies {
		clients.Go(func() {
			if res, text, err := tryAsk(t, p.nodes[i], "POST", chatPath, body, "X-Api-Key", "k1"); err != nil || res.StatusCode != http.StatusOK {
				t.Error(err, text)
			}
		})
	}
	func() {
		defer clients.Wait()
		defer close(release)
		until(t, equals("running", running.Load, 1))
		until(t, equals("held", func() int64 { return p.nodes[0].gate.held.Load() + p.nodes[1].gate.held.Load() }, 1))
	}()
	for _, n := range p.nodes {
		until(t, equals("warnings", func() int64 { return int64(len(n.gate.Warnings())) }, 0))
	}
}

func TestCrashGuard_AClientThatLeavesCrashesNothing(t *testing.T) {
	arrived := make(chan struct{})
	nodes := newPool(t, BalanceSpread, func(_ string, _ http.ResponseWriter, r *http.Request) {
		if _, _ = io.Copy(io.Discard, r.Body); r.URL.Path == "/v1/embeddings" {
			arrived <- struct{}{}
			<-r.Context().Done()
		}
	})
	entry, client := nodes[0], &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	for range 20 { // each goes to a random server
		ctx, cancel := context.WithCancel(t.Context())
		var clients sync.WaitGroup
		clients.Go(func() {
			req, _ := http.NewRequestWithContext(ctx, "POST", "http://"+entry.address+"/v1/embeddings", strings.NewReader(`{"input":"slow"}`))
			if res, err := client.Do(req); err == nil {
				res.Body.Close()
				t.Error(res.Status)
			}
		})
		<-arrived
		cancel()
		clients.Wait()
		until(t, equals("requests", entry.gate.requests.Load, 0))
		if got := entry.gate.Warnings(); len(got) > 0 {
			t.Fatalf("warnings: %q", got)
		}
	}
}

func TestCrashGuard_WithoutBalancing(t *testing.T) {
	w := newWorld(t)
	var crashes atomic.Int64
	var down atomic.Bool
	var nodes []*node
	server := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if r.URL.Path == chatPath {
			n := crashes.Add(1)
			down.Store(true)
			w.serve(nodes[n%2], uint64(7+n))
		}
		if down.Load() {
			panic(http.ErrAbortHandler)
		}
	})
	nodes = []*node{w.add("n1", server), w.add("n2", server)}
	entry := w.add("n3", nil, inferenceGroup, func(c *Config) { c.Limits.HoldTime = time.Second })
	w.serve(nodes[0], 7)
	for i, want := range []struct {
		standbys []string
		status   int
		crashes  int64
	}{{nil, 502, 2}, {nil, 503, 2}, {[]string{"n2"}, 502, 3}, {[]string{"n1"}, 400, 3}} {
		w.setStandbys(want.standbys...)
		down.Store(false) // the servers have restarted
		if res, text := ask(t, entry, "POST", chatPath, poison); res.StatusCode != want.status || crashes.Load() != want.crashes {
			t.Fatalf("request %d: %d %s after %d crashes", i, res.StatusCode, text, crashes.Load())
		}
		until(t, equals("requests", entry.gate.requests.Load, 0))
	}
}
