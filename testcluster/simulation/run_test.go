// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"context"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/testutil/memnet"
)

const (
	// warmUp is how long servers and gates run before the first client, at least.
	warmUp = 3 * s
	// sampleInterval is how often a run looks at its servers.
	sampleInterval = 250 * ms
	// operatorDelay is how long a server may be hung or wrong until an operator restarts it.
	operatorDelay = 15 * time.Minute
)

// access is how clients reach the servers: through gates, or directly.
type access interface {
	// transport serves the clients at a site.
	transport(site int) http.RoundTripper
	// reload and setQuorum concern the nodes. withdraw returns when a server has no requests left.
	reload(server int)
	setQuorum(present bool)
	withdraw(server int) (restore func())
	// rejectsVersion reports whether a server's new version is found bad within its bake time.
	rejectsVersion(server int) bool
	// hangLimit is how long a server may hang until the run itself restarts it.
	hangLimit() time.Duration
	// servesOtherGroup reports whether a spare of otherGroup serves.
	servesOtherGroup() bool
}

// run is one execution of a scenario, and what was observed in it.
type run struct {
	*scenario
	// isTwin is set if the clients connect directly.
	isTwin bool
	// thinks has how long the client takes to send each job.
	thinks  []time.Duration
	ctx     context.Context
	tasks   sync.WaitGroup
	zero    time.Time
	engines []*engine
	// unsettled has a task for each thing that must end before the run does, besides the clients.
	unsettled sync.WaitGroup
	cleanup   []func()

	mu      sync.Mutex
	results []result
	story   []line
	// sums has the figures that are counted as the run goes.
	sums       map[string]float64
	violations []violation
	// longestBroken is the longest time that noteBroken has got.
	longestBroken time.Duration
}

func (r *run) now() time.Duration { return time.Since(r.zero) }

func (r *run) sleepUntil(at time.Duration) bool { return retry.Sleep(r.ctx, at-r.now()) == nil }

func (r *run) change(do func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	do()
}

// arrived records that a job has reached a server.
func (r *run) arrived(at *engine, id int) {
	r.note(id, "reaches %s", at.name)
	r.change(func() {
		r.results[id].delivery.reached = true
		r.results[id].delivery.rejected = false
	})
	r.checkLimit(id)
}

// execute runs a scenario to its end. It must be called in a synctest bubble.
func execute(sc *scenario, open func(*run) access) *run {
	ctx, cancel := context.WithCancel(context.Background())
	r := &run{
		scenario: sc,
		ctx:      ctx,
		zero:     time.Now().Add(warmUp + sc.phase),
		results:  make([]result, len(sc.jobs)),
		sums:     map[string]float64{},
	}
	d := dice{rand.New(rand.NewPCG(sc.seed, 1+*variant))}
	for range sc.jobs {
		r.thinks = append(r.thinks, d.between(0, 20*ms))
	}
	for i := range sc.hosts {
		r.engines = append(r.engines, newEngine(r, i))
	}
	a := open(r)
	for _, f := range sc.faults {
		r.unsettled.Go(func() {
			r.sleepUntil(f.at)
			r.note(noJob, "%s %s", serverName(f.server), f.kind)
			r.inject(f, a)
		})
	}
	r.unsettled.Go(func() { r.measureOtherGroup(a) })
	r.tasks.Go(func() {
		for retry.Sleep(ctx, sampleInterval) == nil {
			r.checkWork()
		}
	})
	r.runClients(a)
	r.unsettled.Wait()
	cancel()
	r.tasks.Wait()
	_ = retry.Sleep(context.Background(), time.Minute) // for dials and idle connections to time out
	for _, do := range r.cleanup {
		do()
	}
	return r
}

func (r *run) inject(f fault, a access) {
	e := r.engines[f.server]
	switch f.kind {
	case crash:
		e.restart(r.engine.restart)
	case hangEngine, hangRank, freeze:
		e.hang(f.kind)
		r.awaitRestart(e, a.hangLimit())
	case serverErrors, emptyAnswers, repeatedToken, slowdown, voidVectors, stuckGrammars:
		e.change(func() { e.defect = defect{kind: f.kind, lasting: r.incurable} })
		if !r.incurable {
			r.awaitRestart(e, operatorDelay)
		}
	case noStart:
		r.failStarts(e, f.at+f.length)
	case refusals:
		e.change(func() { e.defect = defect{kind: refusals} })
		r.sleepUntil(f.at + f.length)
		e.change(func() { e.defect, e.since = defect{}, time.Now() })
	case slowReturn:
		e.restart(r.engine.restart)
		e.change(func() { e.defect = defect{kind: slowdown} })
		r.awaitRestart(e, operatorDelay)
	case hangHost:
		for i, e := range r.engines {
			if r.hosts[i] == r.hosts[f.server] {
				e.change(func() { e.unreachable = true })
				defer e.change(func() { e.unreachable, e.since = false, time.Now() })
			}
		}
		r.sleepUntil(f.at + f.length)
	case slowSpell:
		e.change(func() { e.slots = 2 })
		r.sleepUntil(f.at + f.length)
		e.change(func() { e.slots = r.engine.slots })
	case reloaded:
		e.change(func() { e.draining = true })
		a.reload(f.server)
		e.change(func() { e.draining, e.since = false, time.Now() })
	case lostQuorum:
		a.setQuorum(false)
		r.sleepUntil(f.at + f.length)
		a.setQuorum(true)
	case rollout:
		for server := range r.engines {
			r.changeVersion(server, "m:v2", defect{}, a)
			r.sleepUntil(r.now() + 3*s)
		}
	case badRollout:
		r.rollOutBadVersion(f.server, a)
	}
}

// awaitRestart counts the time until a hung or wrong server's process exits. After limit, it restarts
// the server itself.
func (r *run) awaitRestart(e *engine, limit time.Duration) {
	began := r.now()
	select {
	case <-e.process():
	case <-time.After(limit):
		r.tasks.Go(func() { e.restart(r.engine.restart) })
	}
	r.noteBroken(r.now() - began)
}

// failStarts crashes a server, whose starts then fail after a second until a time. It has the pauses of
// a real node, and returns when the server is back.
func (r *run) failStarts(e *engine, until time.Duration) {
	e.stop()
	rules := child.Restarts{Limit: child.DefaultCrashes, Window: child.DefaultWindow}
	for {
		pause, _ := rules.Ended(time.Now(), 1)
		r.sleepUntil(r.now() + pause)
		if r.now() >= until {
			break
		}
		r.sleepUntil(r.now() + s)
	}
	r.noteBroken(r.now() - until)
	e.startAfter(r.engine.restart)
}

// noteBroken records for how long a server has waited for a start that could have helped.
func (r *run) noteBroken(wait time.Duration) {
	r.count(brokenTime, wait.Seconds())
	r.change(func() { r.longestBroken = max(r.longestBroken, wait) })
}

// route returns an address of target, as seen from a site. The path also fails with the hosts of
// the servers.
func (r *run) route(target net.Addr, from site, servers ...int) string {
	link := &memnet.Link{Delay: from.delay}
	for _, o := range from.outages {
		link.Outages = append(link.Outages, memnet.Outage{
			From:   r.zero.Add(o.at),
			To:     r.zero.Add(o.at + o.length),
			Resets: o.kind == newAddress,
			Asleep: o.kind == asleep,
		})
	}
	for _, f := range r.faults {
		if f.kind == hangHost &&
			slices.ContainsFunc(servers, func(i int) bool { return i >= 0 && r.hosts[i] == r.hosts[f.server] }) {
			link.Outages = append(link.Outages, memnet.Outage{
				From:   r.zero.Add(f.at),
				To:     r.zero.Add(f.at + f.length),
				Resets: true,
			})
		}
	}
	slices.SortFunc(link.Outages, func(a, b memnet.Outage) int { return a.From.Compare(b.From) })
	address, remove := memnet.Route(target, link)
	r.change(func() { r.cleanup = append(r.cleanup, remove) })
	return address
}

// down reports whether a site's link is in an outage, or within recovery of its end.
func (r *run) down(at site, recovery func(outage) time.Duration) bool {
	return slices.ContainsFunc(at.outages, func(o outage) bool {
		return r.now() >= o.at && r.now() < o.at+o.length+recovery(o)
	})
}
