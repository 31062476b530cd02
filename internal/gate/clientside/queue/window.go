// SPDX-License-Identifier: Apache-2.0

package queue

import (
	"slices"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
)

// Adjust brings the loads in the servers' reports up to date, and sets the windows that apply to
// this gate.
func (q *Queue) Adjust(servers []balance.Server) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.adjustReports(servers)
}

// Compete is Adjust for a request whose client competes for the pool with it.
func (q *Queue) Compete(owner Standing, servers []balance.Server) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.clients.Note(owner.client, time.Now())
	q.adjustReports(servers)
}

// HasRoom reports whether one of the servers has a free slot that no request waits for. A server
// without a window always has one. It updates the reports in servers.
func (q *Queue) HasRoom(servers []balance.Server) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.adjustReports(servers)
	if q.waiting.Len() > 0 {
		return false
	}
	return slices.ContainsFunc(servers, func(s balance.Server) bool { return s.Window == 0 || s.Running < s.Window })
}

// adjustReports is Adjust for a caller that holds mu.
func (q *Queue) adjustReports(servers []balance.Server) {
	now := time.Now()
	competing := q.clients.Several(now) || balance.AnyShared(servers)
	hasAdapters := balance.AnyMixed(servers)

	for i := range servers {
		server := &servers[i]

		// Replace this gate's part of the reported load, Own, with its current count. The local
		// server's report may lack Own, and then the count is only a lower bound for the load.
		sent := q.sent[server.Node]
		ownIsKnown := server.Node != q.cfg.Node || server.Own > 0
		if ownIsKnown {
			server.Running += sent - server.Own
		} else {
			server.Running = max(server.Running, sent)
		}

		// A window of 0 means that requests do not wait at this gate. No window applies in a pool
		// with adapters. A learned one applies only while clients compete: otherwise the server's
		// own queue is as fair, and never leaves it idle.
		if server.Window == 0 || hasAdapters || (server.Learned && !competing) {
			server.Window = 0
			continue
		}
		server.Window += q.slotsInTransit(server, now)
	}
}

// slotsInTransit returns how many slots to add to a server's window for the network's delay. The
// caller holds mu.
func (q *Queue) slotsInTransit(server *balance.Server, now time.Time) int {
	// A slot is empty while its response and the next request are in transit.
	roundTrip := q.cfg.RoundTrip(server.Node).Seconds()
	slots := q.pace[server.Node].PerSecond(now) * 2 * roundTrip

	// A learned window without a capacity is still growing, because the server has no queue yet.
	// Each step of that growth takes round trips, so a distant server gets up to twice the window.
	if server.Learned && server.Capacity == 0 {
		delayShare := min(1, roundTrip/q.cfg.ReportInterval.Seconds())
		slots = max(slots, float64(server.Window)*delayShare)
	}
	return int(slots)
}
