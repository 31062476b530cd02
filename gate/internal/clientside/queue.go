// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/clientlimit"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/fairqueue"
	"github.com/hastate/hastate/gate/internal/protocol"
)

// queueCheck is how often a queued request checks that some server could still take it.
const queueCheck = time.Second

// queue holds a pool's requests while all servers are full. Each gate has its own, and the servers'
// gates share their capacity between them: see balance.BelowShare.
type queue struct {
	mu      sync.Mutex
	waiting fairqueue.Queue[*ticket]
	// sent counts this gate's requests at each server, from the moment that they are given a place.
	sent map[string]int
	// pace is the recent rate of its responses from each server.
	pace map[string]balance.Rate
	// clients are those of this gate.
	clients balance.Clients
}

func newQueue() queue {
	return queue{
		sent:    map[string]int{},
		pace:    map[string]balance.Rate{},
		waiting: fairqueue.Queue[*ticket]{Rank: func(t *ticket) int64 { return t.rank }},
	}
}

// ticket is a request in the queue. Its call does not change while it waits.
type ticket struct {
	x *call
	// home is its first choice, which may have its prompt cached.
	home string
	// rank is its priority among its client's requests, the lowest first.
	rank int64
	// granted receives the server that has a place for it, and is closed if the queue drops it.
	granted chan balance.Server
}

func (q *queue) length() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting.Len()
}

// release returns a place. If the request had a response, the next one gets it at once. Otherwise
// the server may have refused it, and the watcher tries again with a new report.
func (p *pool) release(node string, responded bool) {
	q := &p.queue
	q.mu.Lock()
	q.sent[node]--
	if q.sent[node] == 0 {
		delete(q.sent, node)
	}
	if responded {
		q.pace[node] = q.pace[node].Add(time.Now())
	}
	waiting := q.waiting.Len() > 0
	q.mu.Unlock()
	if !responded {
		p.pollMember(node, queuedInterval, queuedInterval)
	} else if waiting {
		p.dispatch()
	}
}

// places returns the servers as the queue sees them, and notes the client of x, unless that is nil.
func (p *pool) places(x *call) []balance.Server {
	servers := p.servers()
	p.queue.mu.Lock()
	defer p.queue.mu.Unlock()
	if x != nil && x.parent == nil && x.NeedsSlot() && x.Info.RunsModel {
		p.queue.clients.Note(x.queueKey(x.out, p.cfg), time.Now())
	}
	p.adjust(servers)
	return servers
}

// adjust brings the loads in reports up to date, and sets the windows that apply to this gate. It
// needs queue.mu.
func (p *pool) adjust(servers []balance.Server) {
	q := &p.queue
	now := time.Now()
	competing := q.clients.Several(now) || slices.ContainsFunc(servers, func(s balance.Server) bool { return s.Shared })
	mixed := balance.AnyMixed(servers)
	for i := range servers {
		s := &servers[i]
		if s.Node != p.cfg.Node || s.Own > 0 {
			s.Running += q.sent[s.Node] - s.Own
		} else {
			s.Running = max(s.Running, q.sent[s.Node])
		}
		// The server's own queue is as fair, and never leaves it idle.
		if s.Window == 0 || mixed || s.Learned && !competing {
			s.Window = 0
			continue
		}
		// A place is empty while its response and the next request are in transit.
		roundTrip := p.gates.RoundTrip(s.Node, p.group)
		extra := q.pace[s.Node].PerSecond(now) * 2 * roundTrip.Seconds()
		if s.Learned && s.Capacity == 0 { // the server has no queue, and each round of a slow start takes round trips
			extra = max(extra, float64(s.Window)*min(1, roundTrip.Seconds()/reportInterval.Seconds()))
		}
		s.Window += int(extra)
	}
}

// tryPlace takes the place that chooseBalanced has found, unless there is none or other requests
// wait.
func (p *pool) tryPlace(x *call, t target) bool {
	q := &p.queue
	s := x.balanced
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.waiting.Len() > 0 || s.choice == choiceQueued || s.Waited {
		return false
	}
	x.place = place{pool: p, node: t.name(p.cfg.Node)}
	q.sent[x.place.node]++
	return true
}

// place is a request's part of queue.sent. The zero value is none.
type place struct {
	pool      *pool
	node      string
	responded bool
}

// next returns the target of a client's next attempt. It waits while the request's pool is full.
func (g *Gate) next(x *call, out *http.Request) (target, *protocol.Failure) {
	if t, f, ok := x.adoptSecond(); ok {
		return t, f
	}
	for {
		t, f := g.choose(x)
		p := g.pools[x.Group]
		if f != nil || !t.balanced || !x.NeedsSlot() || p.tryPlace(x, t) {
			return t, f
		}
		switch server, err := p.await(x, out); {
		case out.Context().Err() != nil && server.Node == "":
			return target{}, protocol.UnavailableIf(true, context.Cause(out.Context()).Error())
		case err != nil:
			if err.Status == http.StatusTooManyRequests {
				g.cfg.Rejections.WithLabelValues(x.Label(), "queue").Inc()
			}
			err.Final = true
			return target{}, err
		case server.Node != "":
			return p.occupy(g, x, server), nil
		}
	}
}

// occupy takes the place that await has returned.
func (p *pool) occupy(g *Gate, x *call, server balance.Server) target {
	x.place = place{pool: p, node: server.Node}
	x.balanced.Limit = server.Window
	x.balanced.choice = choiceQueued
	x.balanced.Waited = true
	return g.assign(x, server.Node, p.candidates(x, p.servers()))
}

// await queues a request, and returns the server that has a place for it. There is none if the
// client has left, or if no server of the pool can take the request anymore.
func (p *pool) await(x *call, out *http.Request) (balance.Server, *protocol.Failure) {
	t := &ticket{x: x, granted: make(chan balance.Server, 1)}
	began := time.Now()
	if servers := p.candidates(x, p.servers()); len(servers) > 0 {
		t.home = servers[0].Node
	}
	t.rank = x.Info.Priority
	if p.cfg.Cluster.Kind(p.group).Capacity.HighPriorityFirst {
		t.rank = -t.rank
	}
	refused := x.balanced.Waited // it has had its turn, and reports must first catch up
	p.enqueue(t, x.queueKey(out, p.cfg), refused || x.Result.Retries > 0 || x.stream != nil || x.parent != nil)
	if !refused {
		p.dispatch()
	}
	defer func() {
		x.Result.Queued += time.Since(began)
		x.history.noteWait(time.Since(began))
	}()
	check := time.NewTicker(queueCheck)
	defer check.Stop()
	for {
		var timeout *protocol.Failure
		select {
		case server, ok := <-t.granted:
			if !ok {
				return server, &protocol.Failure{
					Status:     http.StatusTooManyRequests,
					Final:      true,
					RetryAfter: time.Second,
					Reason:     "all model servers are full, and so is the gate's queue",
				}
			}
			return server, nil
		case <-check.C:
			x.g.awaitsStart(x)
			servers := p.candidates(x, p.servers())
			if slices.ContainsFunc(servers, func(s balance.Server) bool { return !p.isLost(s) }) {
				continue
			}
			if rerouted := x.Rerouted(); rerouted != nil && x.attempt == nil && x.parent == nil {
				timeout = rerouted
			} else if len(servers) > 0 && x.Fallback == nil { // it keeps its turn through a dropout
				x.budget.Hold(queueCheck)
				if x.budget.State().Held < p.cfg.Limits.HoldTime {
					continue
				}
				timeout = holdTimeout(
					protocol.UnavailableIf(true, "no server's gate can be reached"),
					p.cfg.Limits.HoldTime,
				)
			}
		case <-out.Context().Done():
		}
		p.queue.mu.Lock()
		removed := p.queue.waiting.Remove(t)
		p.queue.mu.Unlock()
		if removed {
			return balance.Server{}, timeout
		}
	}
}

// queueKey identifies the client that takes turns with others.
func (x *call) queueKey(r *http.Request, cfg *exchange.Config) any {
	switch {
	case x.Client != nil:
		return x.Client.ID()
	case x.KeyName != "":
		return x.KeyName
	}
	return clientlimit.Address(r, cfg.TrustedProxies, false)
}

// enqueue never refuses an urgent request, which was admitted before.
func (p *pool) enqueue(t *ticket, client any, urgent bool) {
	p.queue.mu.Lock()
	defer p.queue.mu.Unlock()
	if urgent {
		p.queue.waiting.PushUrgent(t)
	} else if dropped, full := p.queue.waiting.Push(client, t, p.cfg.Limits.Held); full {
		close(dropped.granted)
	}
}

// dispatch gives the free places to waiting requests, and then the places that other gates owe this
// one. Last, an urgent request passes its client's others also at a full server, whose scheduler
// knows priorities too.
func (p *pool) dispatch() {
	servers := p.servers()
	q := &p.queue
	if i := p.rank(servers); i >= 0 {
		servers[i].Report = p.local.ReportTo(exchange.LocalGate)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	p.adjust(servers)
	anyone := func(*ticket) bool { return true }
	p.grant(servers, anyone, func(s balance.Server) bool { return s.Running < s.Window })
	p.grant(servers, anyone, func(s balance.Server) bool {
		return s.Window == 0 || balance.BelowShare(q.sent[s.Node], s.Others, s.Window)
	})
	for i := range servers {
		servers[i].Window = servers[i].Ceiling()
	}
	p.grant(servers, q.waiting.Overtakes, func(s balance.Server) bool { return s.Others == 0 && s.Running < s.Window })
}

// grant gives the waiting requests that are eligible places at the servers that are open. It needs
// queue.mu.
func (p *pool) grant(servers []balance.Server, eligible func(*ticket) bool, open func(balance.Server) bool) {
	q := &p.queue
	for slices.ContainsFunc(servers, open) {
		t, ok := q.waiting.Pop(
			func(t *ticket) bool {
				return eligible(t) && slices.ContainsFunc(p.usable(t.x, slices.Clone(servers)), open)
			},
			func(t *ticket) bool {
				return slices.ContainsFunc(servers, func(s balance.Server) bool { return s.Node == t.home && open(s) })
			})
		if !ok {
			return
		}
		choices := slices.DeleteFunc(p.candidates(t.x, slices.Clone(servers)), func(s balance.Server) bool {
			return !open(s)
		})
		if len(choices) == 0 { // it has changed just now
			t.granted <- balance.Server{}
			continue
		}
		server := choices[0]
		if server.Window == 0 && t.x.balanced.Conversation != "" {
			server = balance.Queue(choices, t.x.balanced.key)
		}
		q.sent[server.Node]++
		servers[slices.IndexFunc(servers, func(s balance.Server) bool { return s.Node == server.Node })].Running++
		t.granted <- server
	}
}

// hasRoom reports whether one of the servers has a free place that no request waits for.
func (p *pool) hasRoom(servers []balance.Server) bool {
	p.queue.mu.Lock()
	defer p.queue.mu.Unlock()
	p.adjust(servers)
	return p.queue.waiting.Len() == 0 &&
		slices.ContainsFunc(servers, func(s balance.Server) bool { return s.Window == 0 || s.Running < s.Window })
}
