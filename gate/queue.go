// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/clientlimit"
	"github.com/hastate/hastate/gate/internal/fairqueue"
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
}

// ticket is a request in the queue. Its exchange does not change while it is there.
type ticket struct {
	x *exchange
	// home is its first choice, which may have its prompt cached.
	home string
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
	if q.sent[node]--; q.sent[node] == 0 {
		delete(q.sent, node)
	}
	waiting := q.waiting.Len() > 0
	q.mu.Unlock()
	if !responded {
		p.pollMember(node, queuedInterval, queuedInterval)
	} else if waiting {
		p.dispatch()
	}
}

// tryPlace takes the place that chooseBalanced has found, unless there is none or other requests wait.
func (p *pool) tryPlace(x *exchange, t target) bool {
	q, s := &p.queue, x.balanced
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.waiting.Len() > 0 || s.choice == choiceQueued || s.waited {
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
func (g *Gate) next(x *exchange, out *http.Request) (target, *failure) {
	if t, f, ok := x.adoptRival(); ok {
		return t, f
	}
	for {
		t, f := g.choose(x)
		p := g.pools[x.Group]
		if f != nil || !t.balanced || x.peer || !x.needsSlot() || p.tryPlace(x, t) {
			return t, f
		}
		switch server, err := p.await(x, out); {
		case out.Context().Err() != nil && server.Node == "":
			return target{}, failureIf(true, context.Cause(out.Context()).Error())
		case err != nil:
			g.metrics.rejections.WithLabelValues(x.label(), "queue").Inc()
			return target{}, err
		case server.Node != "":
			return p.occupy(g, x, server), nil
		}
	}
}

// occupy takes the place that await has returned.
func (p *pool) occupy(g *Gate, x *exchange, server balance.Server) target {
	x.place = place{pool: p, node: server.Node}
	x.balanced.limit, x.balanced.choice, x.balanced.waited = server.Bound(), choiceQueued, true
	return g.assign(x, server.Node, p.candidates(x, p.servers()))
}

// await queues a request, and returns the server that has a place for it. There is none if the
// client has left, or if no server of the pool can take the request anymore.
func (p *pool) await(x *exchange, out *http.Request) (balance.Server, *failure) {
	t, began := &ticket{x: x, granted: make(chan balance.Server, 1)}, time.Now()
	if servers := p.candidates(x, p.servers()); len(servers) > 0 {
		t.home = servers[0].Node
	}
	refused := x.balanced.waited // it has had its turn, and reports must first catch up
	p.enqueue(t, x.queueKey(out, p.cfg), refused || x.retries > 0 || x.stream != nil || x.owner != nil)
	if !refused {
		p.dispatch()
	}
	defer func() {
		waited := time.Since(began)
		if x.queued += waited; !x.until.IsZero() {
			x.until = x.until.Add(waited) // the hold time is for waiting without a server
		}
	}()
	check := time.NewTicker(queueCheck)
	defer check.Stop()
	for {
		select {
		case server, ok := <-t.granted:
			if !ok {
				return server, &failure{status: http.StatusTooManyRequests, final: true, retryAfter: time.Second, reason: "all model servers are full, and so is the gate's queue"}
			}
			return server, nil
		case <-check.C:
			if len(p.candidates(x, p.servers())) > 0 {
				continue
			}
		case <-out.Context().Done():
		}
		p.queue.mu.Lock()
		removed := p.queue.waiting.Remove(t)
		p.queue.mu.Unlock()
		if removed {
			return balance.Server{}, nil
		}
	}
}

// queueKey identifies the client that takes turns with others.
func (x *exchange) queueKey(r *http.Request, cfg *Config) any {
	switch {
	case x.client != nil:
		return x.client
	case x.keyName != "":
		return x.keyName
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

// dispatch gives the free places to waiting requests, and then the places that other gates owe this one.
func (p *pool) dispatch() {
	q, servers := &p.queue, p.servers()
	if i := p.rank(servers); i >= 0 {
		servers[i].Report = p.local.reportTo(localGate)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for p.grant(servers, func(s balance.Server) bool { return s.Bound() > 0 && s.HasRoom(q.sent[s.Node]) }) {
	}
	for p.grant(servers, func(s balance.Server) bool {
		return s.Bound() == 0 || balance.BelowShare(q.sent[s.Node], s.Others, s.Window)
	}) {
	}
}

// grant gives the next request a place at one of the servers that are open. It needs queue.mu.
func (p *pool) grant(servers []balance.Server, open func(balance.Server) bool) bool {
	q := &p.queue
	if !slices.ContainsFunc(servers, open) {
		return false
	}
	t, ok := q.waiting.Pop(
		func(t *ticket) bool { return slices.ContainsFunc(p.usable(t.x, slices.Clone(servers)), open) },
		func(t *ticket) bool {
			return slices.ContainsFunc(servers, func(s balance.Server) bool { return s.Node == t.home && open(s) })
		})
	if !ok {
		return false
	}
	servers = slices.DeleteFunc(p.candidates(t.x, slices.Clone(servers)), func(s balance.Server) bool { return !open(s) })
	if len(servers) == 0 { // it has changed just now
		t.granted <- balance.Server{}
		return true
	}
	server := servers[0]
	if server.Bound() == 0 {
		server = balance.Queue(servers, t.x.balanced.key)
	}
	q.sent[server.Node]++
	t.granted <- server
	return true
}

// hasRoom reports whether one of the servers has a free place that no request waits for.
func (p *pool) hasRoom(servers []balance.Server) bool {
	p.queue.mu.Lock()
	defer p.queue.mu.Unlock()
	return p.queue.waiting.Len() == 0 && slices.ContainsFunc(servers, func(s balance.Server) bool { return s.Bound() == 0 || s.Running < s.Bound() })
}
