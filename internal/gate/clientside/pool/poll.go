// SPDX-License-Identifier: Apache-2.0

package pool

import (
	"context"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
)

// The intervals at which a gate polls each member of a small pool. They grow with the pool, so that
// a gate's polls per second do not. A member is polled sooner if it changes, refuses a request or
// stalls.
const (
	// queuedInterval applies while requests wait in the gate's queue.
	queuedInterval = 50 * time.Millisecond
	// reportInterval applies while the gate has requests for the pool.
	reportInterval = 250 * time.Millisecond
	// idleInterval applies once the gate has had no request for that long.
	idleInterval = 5 * time.Second
	// statusInterval is the longest interval at a gate that reports the pool's problems.
	statusInterval = 15 * time.Second
)

const (
	// smallPool is the size up to which a gate polls all members at once. In a larger pool, it uses
	// a member before it has polled it, and learns the load from responses.
	smallPool = 16
	// maxPolls is how many polls of a larger pool a gate starts at a time. An idle gate starts one.
	maxPolls = 8
)

// busyInterval scales queuedInterval or reportInterval to a number of members.
func busyInterval(base time.Duration, members int) time.Duration {
	return base * time.Duration(max(1, members/2))
}

// quietInterval scales idleInterval to a number of members.
func quietInterval(members int) time.Duration {
	return idleInterval * time.Duration(max(1, members-1))
}

// poll calls pollMember for the members. In a large pool, it starts only one poll.
func (p *Pool) poll(shortest, longest time.Duration) {
	p.sweep(p.members(), 1, func(node string) bool { return p.pollMember(node, shortest, longest) })
}

// sweep calls poll for each member, beginning at the cursor. In a large pool it stops after limit
// polls have started, and the next sweep continues there. In a small pool, limit has no effect.
func (p *Pool) sweep(members []string, limit int, poll func(node string) (started bool)) {
	first := int(p.cursor.Load())
	started := 0
	for i := range members {
		index := (first + i) % len(members)
		if poll(members[index]) {
			started++
		}
		if started == limit && len(members) > smallPool {
			p.cursor.Store(int64((index + 1) % len(members)))
			return
		}
	}
}

// pollMember asks another node for its report in the background, if that is due. The interval
// between two polls is shortest after a change in the report, and then grows to longest. A change
// of the load alone does not count.
func (p *Pool) pollMember(node string, shortest, longest time.Duration) (started bool) {
	if node == p.cfg.Node {
		return false
	}
	return p.gates.Poll(node, p.group, shortest, longest)
}

// inUse reports whether this gate has had a request for the pool lately, or has one queued.
func (p *Pool) inUse(now time.Time) bool {
	idleFor := time.Duration(now.UnixNano() - p.lastUsed.Load())
	return idleFor < idleInterval || p.queue.Len() > 0
}

// Refresh is the watcher's round: it serves the queue, polls the members, and updates the average
// load. It reports whether this gate is using the pool.
func (p *Pool) Refresh(now time.Time) (active bool) {
	queued := p.queue.Len()
	active = p.inUse(now)
	if queued > 0 {
		p.poll(queuedInterval, busyInterval(queuedInterval, len(p.known)))
		p.dispatch()
	}

	// The rest runs at reportInterval. An idle gate of a large pool waits longer, unless it is the
	// one that reports the pool's problems.
	interval := reportInterval
	if len(p.known) > smallPool && !active && !p.localIsFirst {
		interval = idleInterval
	}
	elapsed := now.Sub(p.refreshed)
	if elapsed < interval {
		return active
	}
	p.refreshed = now

	servers := p.Servers()
	p.local.NotePeers(servers)
	p.pollRound(servers, active)
	p.updateUsualSize(len(servers), elapsed)
	p.updateAverageLoad(balance.Load(servers)+queued, elapsed)
	return active
}

// updateUsualSize records that the pool has had so many servers for the time elapsed. One that stays
// away for longer than a start may take is no longer expected: it was removed, or is a spare.
func (p *Pool) updateUsualSize(present int, elapsed time.Duration) {
	if present == 0 {
		return
	}
	p.smallerFor += elapsed
	if int64(present) >= p.usualSize.Load() || p.smallerFor > routing.MaxStartWait {
		p.usualSize.Store(int64(present))
		p.smallerFor = 0
	}
}

// UsuallyHasSeveral reports whether several servers have lately worked at once.
func (p *Pool) UsuallyHasSeveral() bool { return p.usualSize.Load() > 1 }

// updateAverageLoad adds a sample to the exponential moving average. elapsed is the time since the
// last one. It is capped, so that one sample after a long gap does not replace the average.
func (p *Pool) updateAverageLoad(load int, elapsed time.Duration) {
	step := min(elapsed, 2*reportInterval)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.averageLoad += (float64(load) - p.averageLoad) * step.Seconds() / loadWindow.Seconds()
}

// pollRound starts the regular polls that are due. active is set if this gate is using the pool.
func (p *Pool) pollRound(servers []balance.Server, active bool) {
	// Rounds are reportInterval apart, so a poll that is due after exactly that time could just
	// miss its round. Polls are therefore due half a round early.
	const early = reportInterval / 2
	const shortest = reportInterval - early
	members := p.members()
	p.localIsFirst = p.localIndex(servers) == 0

	// Choose the longest interval between two polls of a member. It grows with the pool for a
	// healthy member, but not for a troubled one. The gate of the pool's first server lists the
	// pool's problems, so it stays informed even without requests of its own.
	troubledInterval := idleInterval
	healthyInterval := quietInterval(len(members))
	maxStarted := 1
	switch {
	case active || (p.localIsFirst && balance.Load(servers) > 0):
		troubledInterval = shortest
		healthyInterval = busyInterval(reportInterval, len(members)) - early
		maxStarted = maxPolls
	case p.localIsFirst:
		healthyInterval = min(healthyInterval, statusInterval)
		maxStarted = maxPolls
	}

	p.updateKnown(members)
	p.sweep(members, maxStarted, func(node string) bool {
		report := p.gates.Report(node, p.group)
		if report.Accepting && p.isWorking(balance.Server{Node: node, Report: report}) {
			return p.pollMember(node, shortest, healthyInterval)
		}
		return p.pollMember(node, shortest, troubledInterval)
	})
}

// updateKnown records the members and their versions. One that is new or has a new version is
// polled at the shortest interval again.
func (p *Pool) updateKnown(members []string) {
	known := make(map[string]string, len(members))
	for _, node := range members {
		known[node] = p.version(node)
		previous, wasMember := p.known[node]
		if !wasMember || previous != known[node] {
			p.gates.ExpectChange(node, p.group)
		}
	}
	p.known = known
}

// PollRunning polls a server at which this gate has attempts. It does so more often if one of the
// attempts gets no data, or if the server has left the pool and so gets no regular polls. Only the
// watcher calls it.
func (p *Pool) PollRunning(node string, running []*exchange.Attempt, now time.Time) {
	_, isMember := p.known[node]
	anyWaiting := slices.ContainsFunc(running, func(a *exchange.Attempt) bool { return a.Waited(now, reportInterval) })
	longest := busyInterval(reportInterval, len(p.known))
	if !isMember || anyWaiting {
		longest = reportInterval
	}
	p.pollMember(node, reportInterval, longest)
}

// Reachable reports whether some server accepts requests and has a gate that is not lost. It also
// starts polls, so that the next call has current reports. While all members are in service, the
// first one's is enough.
func (p *Pool) Reachable() bool {
	servers := slices.DeleteFunc(p.Servers(), p.isLost)
	allInService := len(servers) > 0 && len(servers) == len(p.members())
	if allInService {
		p.pollMember(servers[0].Node, protocol.ReportTimeout, protocol.ReportTimeout)
	} else {
		p.poll(protocol.ReportTimeout, protocol.ReportTimeout)
	}
	return len(servers) > 0
}

// PollAll asks the members for their reports now, in the background.
func (p *Pool) PollAll() { p.poll(0, 0) }

// AwaitReports waits for the polls that are in flight, until ctx ends.
func (p *Pool) AwaitReports(ctx context.Context) {
	for _, node := range p.members() {
		_ = retry.Poll(ctx, time.Millisecond, func() bool { return !p.awaitsReport(node) })
	}
}

// awaitsReport reports whether a poll of a node is in flight and worth waiting for. A silent node
// is worth waiting for only while no server accepts requests.
func (p *Pool) awaitsReport(node string) bool {
	if !p.gates.Polling(node, p.group) {
		return false
	}
	return !p.Silent(node) || len(p.Servers()) == 0
}

// ServesAdapters reports whether requests may be waiting for an adapter at some server. It also starts
// polls, so that the next call has current reports.
func (p *Pool) ServesAdapters() bool {
	p.poll(reportInterval, busyInterval(reportInterval, len(p.members())))
	return balance.AnyMixed(p.Servers())
}
