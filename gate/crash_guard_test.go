// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/suspects"
)

const poison = `{"messages":[{"role":"user","content":"secret poison"}]}`

// crashingPool has servers that drop a request with "poison", and then fail their next health check.
type crashingPool struct {
	nodes   []*node
	crashes atomic.Int64
	// cured makes the poison harmless, and hold is called while a server runs a request.
	cured atomic.Bool
	hold  atomic.Pointer[func(*http.Request)]
	down  sync.Map
}

func newCrashingPool(t *testing.T, change ...func(*Config)) *crashingPool {
	t.Helper()
	p := &crashingPool{}
	p.nodes = newPool(t, BalanceSpread, func(id string, w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if strings.Contains(string(body), "poison") && !p.cured.Load() {
			for _, n := range p.nodes { // real servers crash more slowly than records spread
				private[sync.WaitGroup](n.gate.server, "crashChecks").Wait()
			}
			p.crashes.Add(1)
			p.down.Store(id, true)
			panic(http.ErrAbortHandler)
		} else if strings.HasPrefix(r.URL.Path, "/health") {
			if _, crashed := p.down.Load(id); crashed && !p.cured.Load() {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		} else if hold := p.hold.Load(); hold != nil {
			(*hold)(r)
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

// restart brings all servers back, after the gates have recorded their crashes.
func (p *crashingPool) restart() {
	for _, n := range p.nodes {
		private[sync.WaitGroup](n.gate.server, "crashChecks").Wait()
		private[atomic.Int64](n.gate.server.Server("default"), "crashGraceUntil").Store(0)
	}
	p.down.Clear()
}

func (p *crashingPool) witness(t *testing.T, id string) *node {
	t.Helper()
	n := p.nodes[0].w.add(id, nil, withKeys(t), func(c *Config) { c.Balance, c.probeTimeout = BalanceSpread, patienceOfTests })
	untilReports(t, n, 3, func(balance.Server) bool { return true })
	return n
}

func (p *crashingPool) warnings() (lines []string) {
	for _, n := range p.nodes {
		lines = append(lines, n.gate.Warnings()...)
	}
	return lines
}

func TestCrashGuard_RefusesAfterTheThirdCrashAtAnyGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newCrashingPool(t)
		first := p.witness(t, "w1")
		p.send(t, first, poison, http.StatusBadGateway, "", 3)
		p.restart()
		for _, entry := range []*node{first, p.witness(t, "w2"), p.nodes[0]} {
			p.send(t, entry, poison, http.StatusBadRequest, "request_crashes_server", 3)
			p.send(t, entry, `{"messages":[]}`, http.StatusOK, "", 3)
		}
		if got := strings.Join(p.warnings(), "\n"); !strings.Contains(got, `key "web" that crashed three`) || strings.Contains(got, "secret") {
			t.Errorf("warnings: %s", got)
		}
	})
}

// Any of the requests on a server may be the cause of its crash.
func TestCrashGuard_BlamesNoRequestThatHadCompany(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newCrashingPool(t)
		ctx, leave := context.WithCancel(t.Context())
		others, arrived := &fullPool{t: t, responses: make(chan *http.Response, 3)}, make(chan struct{}, 100)
		defer others.clients.Wait()
		defer leave()
		p.hold.Store(new(func(r *http.Request) {
			if r.URL.Path == "/v1/embeddings" {
				arrived <- struct{}{}
				<-r.Context().Done()
			}
		}))
		for range p.nodes {
			others.send(ctx, p.nodes[0], "k1", "{}")
			<-arrived
		}
		entry := p.witness(t, "w1")
		for round := range int64(2) {
			p.send(t, entry, poison, http.StatusBadGateway, "", 3*round+3)
			p.restart()
		}
		p.cured.Store(true)
		for _, n := range p.nodes[1:] {
			defer n.gate.Cordon(expiredContext(), "default")()
		}
		p.send(t, entry, poison, http.StatusOK, "", 6) // by the last server, beside another request
		if got := p.warnings(); len(got) > 0 {
			t.Errorf("warnings: %q", got)
		}
	})
}

func expiredContext() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

func TestCrashGuard_ARequestThatFindsAServerDeadIsNotBlamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newCrashingPool(t)
		p.send(t, p.nodes[0], poison, http.StatusBadGateway, "", 3)
		p.down.Clear() // no gate knows yet that the servers are gone
		p.send(t, p.nodes[0], `{"not":"poison"}`, http.StatusBadGateway, "", 6)
		p.restart()
		p.cured.Store(true)
		p.send(t, p.nodes[0], `{"not":"poison"}`, http.StatusOK, "", 6)
	})
}

func TestCrashGuard_ASecondAttemptIsRefusedToo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newManual("n1"), newManual("n2")
		s := newStalling(t, first, second)
		digest := xxhash.NewWithSeed(xxhash.Sum64String("default" + chatPath))
		_, _ = digest.WriteString(poison)
		id := strconv.FormatUint(digest.Sum64(), 16)
		for _, n := range s.entry.w.all() {
			if n.id == "n2" {
				n.gate.shared.Suspects.Put(suspects.Record{ID: id, Refused: true, Expires: time.Now().Add(suspects.TTL)}, time.Now())
			}
		}
		client := visit(t, s.entry)
		client.send(rawRequest("POST", chatPath, poison))
		<-first.arrived
		s.stall()
		until(t, func() error {
			if len(second.arrived) == 0 && !s.entry.gate.shared.Suspects.Get(id, time.Now()).Refused {
				return errors.New("n2 has not been asked")
			}
			return nil
		})
		first.respond <- struct{}{}
		if client.receives("POST", "n1"); len(second.arrived) > 0 {
			t.Error("the last healthy server ran the request")
		}
	})
}

func TestCrashGuard_AClientThatLeavesCrashesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		arrived := make(chan struct{})
		nodes := newPool(t, BalanceSpread, func(_ string, _ http.ResponseWriter, r *http.Request) {
			if _, _ = io.Copy(io.Discard, r.Body); r.URL.Path == "/v1/embeddings" {
				arrived <- struct{}{}
				<-r.Context().Done()
			}
		})
		entry, client := nodes[0], &http.Client{Transport: &http.Transport{DialContext: dialContext, DisableKeepAlives: true}}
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
	})
}

func TestCrashGuard_WithoutBalancing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		var crashes atomic.Int64
		var down sync.Map
		var nodes []*node
		server := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			if r.URL.Path == chatPath {
				crashes.Add(1)
				down.Store(r.Context().Value(http.LocalAddrContextKey).(net.Addr).String(), true)
			}
			if _, crashed := down.Load(r.Context().Value(http.LocalAddrContextKey).(net.Addr).String()); !crashed {
				return
			} else if r.URL.Path != chatPath { // a health check has found the crash
				n := crashes.Load()
				w.serve(nodes[n%2], uint64(7+n))
			}
			panic(http.ErrAbortHandler)
		})
		nodes = []*node{w.add("n1", server), w.add("n2", server)}
		entry := w.add("n3", nil, inferenceGroup, func(c *Config) { c.Limits.HoldTime = time.Second })
		w.serve(nodes[0], 7)
		w.setStandbys("n1", "n2")
		// The second request may reach a fourth server before the third crash is known.
		for i := range 3 {
			down.Clear() // the servers have restarted
			before := crashes.Load()
			res, text := ask(t, entry, "POST", chatPath, poison)
			if i == 0 && (res.StatusCode != http.StatusBadGateway || crashes.Load() != 2) || i == 2 && (res.StatusCode != http.StatusBadRequest || crashes.Load() != before) {
				t.Fatalf("request %d: %d %s after %d crashes", i, res.StatusCode, text, crashes.Load())
			}
			for _, n := range nodes {
				until(t, equals("requests", n.gate.requests.Load, 0))
				private[sync.WaitGroup](n.gate.server, "crashChecks").Wait()
				private[atomic.Int64](n.gate.server.Server("default"), "crashGraceUntil").Store(0)
			}
		}
	})
}
