// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"slices"
	"time"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
)

// In a small pool, a gate polls each member at reportInterval, at queuedInterval while it has a
// queue, and at idleInterval once it has had no request for that long. The intervals grow with the
// pool, so that a gate's polls per second do not. A member is polled sooner if it changes, refuses
// a request or stalls.
const (
	queuedInterval, reportInterval, idleInterval = 50 * time.Millisecond, 250 * time.Millisecond, 5 * time.Second
	// statusInterval is the longest interval at a gate that reports the pool's problems.
	statusInterval = 15 * time.Second
	// In a pool of more than smallPool members, a gate starts at most maxPolls at a time, and only
	// one while it is idle. It uses a member before it has polled it, and responses bring it the
	// load.
	smallPool, maxPolls = 16, 8
)

// busyInterval scales queuedInterval or reportInterval to a number of members.
func busyInterval(base time.Duration, members int) time.Duration {
	return base * time.Duration(max(1, members/2))
}

// quietInterval scales idleInterval to a number of members.
func quietInterval(members int) time.Duration {
	return idleInterval * time.Duration(max(1, members-1))
}

// poll asks the members for reports that are older than shortest, or up to longest if they do not
// change.
func (p *pool) poll(shortest, longest time.Duration) {
	p.sweep(p.members(), 1, func(node string) bool { return p.pollMember(node, shortest, longest) })
}

// sweep calls poll for each member. In a large pool it stops after so many polls have started, and
// the next sweep goes on there.
func (p *pool) sweep(members []string, most int, poll func(node string) (started bool)) {
	from := int(p.cursor.Load())
	for i := range members {
		if poll(members[(from+i)%len(members)]) {
			most--
		}
		if most == 0 && len(members) > smallPool {
			p.cursor.Store(int64((from + i + 1) % len(members)))
			return
		}
	}
}

func (p *pool) pollMember(node string, shortest, longest time.Duration) (started bool) {
	return node != p.cfg.Node && p.gates.Poll(node, p.group, shortest, longest)
}

// inUse reports whether this gate has had a request for the pool lately.
func (p *pool) inUse(now time.Time) bool {
	return now.UnixNano()-p.used.Load() < int64(idleInterval) || p.queue.length() > 0
}

// refresh is the watcher's round: it serves the queue, polls the members, and updates the average
// load. It reports whether this gate is using the pool.
func (p *pool) refresh(now time.Time) (active bool) {
	queued := p.queue.length()
	active = p.inUse(now)
	if queued > 0 {
		p.poll(queuedInterval, busyInterval(queuedInterval, len(p.known)))
		p.dispatch()
	}
	elapsed := now.Sub(p.refreshed)
	if elapsed < reportInterval || elapsed < idleInterval && len(p.known) > smallPool && !active && !p.first {
		return active
	}
	p.refreshed = now
	servers := p.servers()
	p.pollRound(servers, active)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.load += (float64(balance.Load(servers)+queued) - p.load) * min(elapsed, 2*reportInterval).Seconds() /
		loadWindow.Seconds()
	return active
}

// pollRound starts the regular polls that are due.
func (p *pool) pollRound(servers []balance.Server, active bool) {
	const early = reportInterval / 2 // or a poll would miss its round
	members := p.members()
	base := idleInterval
	scaled := quietInterval(len(members))
	most := 1
	p.first = p.rank(servers) == 0
	if active || p.first && balance.Load(servers) > 0 {
		base = reportInterval - early
		scaled = busyInterval(reportInterval, len(members)) - early
		most = maxPolls
	} else if p.first {
		scaled = min(scaled, statusInterval)
		most = maxPolls
	}
	known := make(map[string]string, len(members))
	for _, node := range members {
		known[node] = p.version(node)
		if version, ok := p.known[node]; !ok || version != known[node] {
			p.gates.ExpectChange(node, p.group)
		}
	}
	p.known = known
	p.sweep(members, most, func(node string) bool {
		if r := p.gates.Report(node, p.group); r.Accepting && !r.Stalled && !p.silent(node) {
			return p.pollMember(node, early, scaled)
		}
		return p.pollMember(node, early, base)
	})
}

// pollRunning polls a server at which this gate has attempts, if the regular polls are not enough:
// one of the attempts gets no data, or the server has left the pool. Only the watcher calls it.
func (p *pool) pollRunning(node string, running []*exchange.Attempt, now time.Time) {
	_, member := p.known[node]
	if !member ||
		slices.ContainsFunc(running, func(a *exchange.Attempt) bool { return a.Waited(now, reportInterval) }) {
		p.pollMember(node, reportInterval, reportInterval)
	} else {
		p.pollMember(node, reportInterval, busyInterval(reportInterval, len(p.known)))
	}
}

// reachable reports whether some server accepts requests. It keeps one report current for the next
// call, or all of them while a member is out of service.
func (p *pool) reachable() bool {
	servers := slices.DeleteFunc(p.servers(), p.isLost)
	if len(servers) > 0 && len(servers) == len(p.members()) {
		p.pollMember(servers[0].Node, protocol.ReportTimeout, protocol.ReportTimeout)
	} else {
		p.poll(protocol.ReportTimeout, protocol.ReportTimeout)
	}
	return len(servers) > 0
}

// rank is the position of this node among the servers, or -1.
func (p *pool) rank(servers []balance.Server) int {
	return slices.IndexFunc(servers, func(s balance.Server) bool { return s.Node == p.cfg.Node })
}

// reportsStatus reports whether this gate lists the pool's problems, which are the same at every
// gate. The first server's gate does, and so does a gate without a server while its reports are
// current.
func (p *pool) reportsStatus(servers []balance.Server) bool {
	rank := p.rank(servers)
	return rank == 0 || rank < 0 && (p.inUse(time.Now()) || quietInterval(len(p.members())) <= statusInterval)
}
