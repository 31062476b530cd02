// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/memnet"
)

// warmUp is how long servers and gates run before the first client.
const warmUp = 3 * s

// canaryPeriod is the time between an idle server's canaries. Variants begin at any point of it.
const canaryPeriod = 10 * s

// access is how clients reach the servers: through gates, or directly.
type access interface {
	// transport serves the clients at a site.
	transport(site int) http.RoundTripper
	// reload and setQuorum concern the nodes. withdraw returns when a server has no requests left.
	reload(server int)
	setQuorum(present bool)
	withdraw(server int) (restore func())
	// hangLimit is how long a server may hang until the run itself restarts it.
	hangLimit() time.Duration
}

// run is one execution of a scenario, and what was observed in it.
type run struct {
	*scenario
	// isTwin is set if the clients connect directly.
	isTwin bool
	// variant decides zero, thinks, lateStarts and haste.
	variant uint64
	// haste shortens the clients' idle timeouts. If one is a multiple of the engine's step, a few
	// milliseconds decide whether a whole backlog times out.
	haste time.Duration
	// thinks has how long the client takes to send each job.
	thinks []time.Duration
	// lateStarts has how much later than planned each client starts.
	lateStarts []time.Duration
	ctx        context.Context
	tasks      sync.WaitGroup
	zero       time.Time
	engines    []*engine
	// restarts has a task for each server that must be restarted before the run ends.
	restarts sync.WaitGroup
	cleanup  []func()

	mu      sync.Mutex
	results []result
	// tokens has the time of each token that a server has produced.
	tokens []time.Duration
	// lastTurn is their number when a request last waited because its application had its share.
	lastTurn int
	story    []line
	// blackout is set if all servers were down at once, and cutOff if all were down or unreachable.
	blackout, cutOff bool
	// blackoutAt is when the first blackout was seen.
	blackoutAt time.Duration
	// reducedAt is the last time that a spare was stalled, or that a regular server did not work, even
	// if a spare stood in.
	reducedAt time.Time
	// seatsShown is when the queue of a full server had first lasted for lastingQueue, or 0.
	seatsShown time.Duration
	// rolledOut is when a rollout stopped the last server of the old version, or 0.
	rolledOut time.Duration
	// longestSilence is the longest that a server has had a request, and sent no output at all.
	longestSilence time.Duration
	// kills counts how often each server's node has killed it.
	kills map[string]int
	// misrouted counts the requests that each wrong server got after its first minute, while a
	// healthy one had room.
	misrouted map[string]int
	// revealed has when each server got requests that could show that it is wrong.
	revealed map[string][]time.Duration
	// spoilers are the servers that have given a job an error or a wrong answer.
	spoilers map[string]bool
	// observed has the violations that were evident at once.
	observed []violation
}

// line is an event of a job, or of the whole run if that is negative.
type line struct {
	at   time.Duration
	job  int
	text string
}

func (r *run) now() time.Duration { return time.Since(r.zero) }

func (r *run) sleepUntil(at time.Duration) bool { return retry.Sleep(r.ctx, at-r.now()) == nil }

func (r *run) change(do func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	do()
}

func (r *run) note(job int, format string, args ...any) {
	r.change(func() { r.story = append(r.story, line{r.now(), job, fmt.Sprintf(format, args...)}) })
}

func (r *run) started(job int, server string) {
	r.note(job, "starts on %s", server)
	r.change(func() { r.results[job].runs++ })
}

func (r *run) produced() { r.change(func() { r.tokens = append(r.tokens, r.now()) }) }

// execute runs a scenario to its end. It must be called in a synctest bubble.
func execute(sc *scenario, variant uint64, open func(*run) access) *run {
	ctx, cancel := context.WithCancel(context.Background())
	r := &run{
		scenario:  sc,
		variant:   variant,
		ctx:       ctx,
		zero:      time.Now().Add(warmUp),
		results:   make([]result, len(sc.jobs)),
		kills:     map[string]int{},
		misrouted: map[string]int{},
		spoilers:  map[string]bool{},
		revealed:  map[string][]time.Duration{},
	}
	d := dice{rand.New(rand.NewPCG(variant, 0))}
	for range sc.jobs {
		r.thinks = append(r.thinks, d.between(0, 20*ms))
	}
	for range sc.clients {
		r.lateStarts = append(r.lateStarts, d.between(0, max(1, sc.startSpread)))
	}
	if variant > 0 {
		r.zero = r.zero.Add(d.between(0, canaryPeriod))
		r.haste = d.between(0, sc.engine.step)
	}
	for i := range sc.hosts {
		r.engines = append(r.engines, newEngine(r, i))
	}
	a := open(r)
	for _, f := range sc.faults {
		r.tasks.Go(func() {
			at := f.at
			if f.kind == hangHost {
				at -= ms // what the server sends by then does not get through its node's gate in time
			}
			if r.sleepUntil(at) {
				r.inject(f, a)
			}
		})
	}
	r.tasks.Go(func() {
		for retry.Sleep(ctx, sampleInterval) == nil {
			r.sampleWaits()
		}
	})
	r.runClients(a)
	r.restarts.Wait()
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
		r.restarts.Go(func() { r.awaitRestart(e, a.hangLimit()) })
	case serverErrors, emptyAnswers, repeatedToken, slowdown:
		e.change(func() { e.defect = defect{kind: f.kind, lasting: r.incurable} })
		if _, hasNodes := a.(*cluster); hasNodes && r.needsRestart() {
			r.restarts.Go(func() { _ = retry.SleepOrWake(r.ctx, maxHang, e.process()) })
		}
	case hangHost:
		for i, e := range r.engines {
			if r.hosts[i] == r.hosts[f.server] {
				e.change(func() { e.unreachable = true })
				defer e.change(func() { e.unreachable, e.since = false, time.Now().Add(5*s) }) // its node must rejoin
			}
		}
		r.sleepUntil(f.at + f.length)
	case slowSpell:
		e.change(func() { e.seats = 2 })
		r.sleepUntil(f.at + f.length)
		e.change(func() { e.seats = r.engine.seats })
	case reload:
		e.change(e.beginDrain)
		a.reload(f.server)
		e.change(func() { e.draining, e.since = false, time.Now() })
	case lostQuorum:
		a.setQuorum(false)
		r.sleepUntil(f.at + f.length)
		a.setQuorum(true)
	case rollout:
		for i, e := range r.engines {
			e.change(e.beginDrain)
			restore := a.withdraw(i)
			if i == len(r.engines)-1 {
				r.change(func() { r.rolledOut = r.now() })
			}
			e.change(func() { e.version = "m:v2" })
			e.restart(r.engine.restart)
			e.change(func() { e.draining = false })
			restore()
			r.sleepUntil(r.now() + 3*s)
		}
	}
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
