// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// slots is the state with which the local server admits and measures balanced requests from all
// gates.
type slots struct {
	// cordoned counts the calls of Cordon and Quiesce that are in effect.
	cordoned atomic.Int64
	// withdrawn counts those of Withdraw and Vacate, and of a Quiesce that keeps no balanced attempts.
	withdrawn atomic.Int64
	// yielding is set while Vacate hurries.
	yielding atomic.Bool
	// probeWanted wakes probeLoad. It is nil for a server that is not probed.
	probeWanted chan struct{}

	// mu guards the fields below, and serializes admissions.
	mu sync.Mutex
	// meter measures how fast the server responds, and how often it fails.
	meter balance.Meter
	// overflow remembers the conversations that the server has refused.
	overflow balance.Overflow
	// window learns the server's capacity from its queue.
	window balance.Window
	// singleBatch is the rate of responses that take a single batch, such as embeddings.
	singleBatch balance.Rate
	// senders are the gates that have sent requests.
	senders balance.Clients
	// lastMixed is when the server last had requests for several models.
	lastMixed time.Time
	// unlimited is balance.Report.Unlimited.
	unlimited int
	// inherited are the requests from before a reload.
	inherited inherited
	// sharedAsKept is the count that shareKept has last published.
	sharedAsKept int
}

// mixedMemory is how long a server's counts may still include requests for another model.
const mixedMemory = 5 * time.Second

// newSlots gives a slow start to a server whose capacity must be learned, and whose load can be
// probed.
func newSlots(instance Instance) slots {
	if instance.Capacity > 0 || kinds.Of(instance.Kind).Capacity.LoadPath == "" {
		return slots{}
	}
	return slots{probeWanted: make(chan struct{}, 1), window: balance.SlowStart()}
}

// queueShowsLimit reports whether a queue at the server means that it is full. A request that waits
// for an adapter is in the queue too, and others pass it. The caller holds mu.
func (s *slots) queueShowsLimit(now time.Time) bool { return now.Sub(s.lastMixed) > mixedMemory }

// takeSlot admits a balanced attempt.
func (v *Visit) takeSlot() *protocol.Failure {
	server := v.server
	capacity := server.capacity()
	running, ok := v.enterIfRoom()
	if !ok {
		return refuseAsFull()
	}

	server.updateWindow(time.Now())
	// Time the response only if the request is not known to wait in the server's queue.
	if capacity == 0 || running < capacity {
		v.began = time.Now()
		v.startedAtOnce = running == 0 || capacity > 0 || server.showsNoQueue()
	}
	if v.request.NeedsSlot() {
		v.resumeWarming = server.warming.Yield()
	}

	// These checks follow the entry in the table, so that a drain either sees the attempt or has
	// it refused here.
	cfg := server.gate.cfg
	otherModel := server.Status != nil && server.Status().Model != v.placement.Model
	otherWeights := slices.ContainsFunc(
		cfg.Cluster.Weights(server.Group).Servers[cfg.Node],
		v.placement.Weights.Differs,
	)
	draining := server.slots.cordoned.Load() > 0 || server.slots.withdrawn.Load() > 0 || server.demoting()
	return protocol.UnavailableIf(
		draining || !server.Ready() || otherModel || otherWeights,
		"the model server is draining or not ready",
	)
}

// showsNoQueue reports whether the server has gauges, and those show no request that waits.
func (s *Server) showsNoQueue() bool {
	status := s.status()
	return status.Steps > 0 && !status.Coarse && status.Queued == 0
}

// enterIfRoom adds a balanced attempt to the table unless the server is full. running is the
// server's load without this attempt.
func (v *Visit) enterIfRoom() (running int, ok bool) {
	server := v.server
	request := v.request
	server.slots.mu.Lock()
	defer server.slots.mu.Unlock()

	running = server.Count().Load()
	if request.NeedsSlot() {
		if request.Info.RunsModel {
			server.slots.senders.Note(request.SenderName(), time.Now())
		}
		if !server.hasRoom(request.SenderName(), v.placement, running) {
			return running, false
		}
	}
	request.Config.Attempts.Add(v.attempt)
	server.slots.window.Admit()
	return running, true
}

// hasRoom reports whether the server has room for a gate's request. running is its current load,
// and a placement's Limit of 0 admits any request. The caller holds slots.mu.
func (s *Server) hasRoom(gate string, placement *protocol.Placement, running int) bool {
	// A request that comes straight from its client may overflow to another server.
	if !placement.Waited {
		return s.slots.overflow.Admit(placement.Conversation, running, placement.Limit)
	}

	// A request that has waited in its gate's queue takes any free slot. It also enters a full
	// server if its gate has less than its share of that.
	if placement.Limit == 0 || running < placement.Limit {
		return true
	}
	load := s.loadFrom(gate)
	return load.BelowShare(load.Own, placement.Clients, placement.Limit)
}

// LimitApp restricts the placement of an application gate's request, because that gate is not
// trusted. Without a limit, its request would pass those that wait at other gates, so it gets the
// server's window as its limit. LimitApp refuses the request if the server is far beyond full. s
// may be nil.
//
// hasAdapters reports whether the pool serves adapters. It is nil without a pool.
func (s *Server) LimitApp(request *exchange.Exchange, hasAdapters func() bool) *protocol.Failure {
	report := s.reportWithoutPace()
	placement := request.From.Placement

	// Drop a window that does not apply: a learned one while no other gate competes, and any in a
	// pool with adapters. hasAdapters polls the pool, so it is called only for a full server.
	if report.Window > 0 && hasAdapters != nil && placement != nil {
		uncontested := report.Learned && !s.sharedWith(request.From.Origin)
		full := report.Running >= report.Window
		if uncontested || (full && hasAdapters()) {
			report.Window = 0
		}
	}

	switch {
	case placement == nil:
		// This is a side request, such as a probe, for a request that has a slot already. It gets
		// a placement without a limit.
		placement = new(protocol.Placement)
		if s != nil {
			placement.Model = s.status().Model
		}
	case report.Window > 0 && placement.Limit <= 0:
		placement.Limit = report.Window
	}
	placement.Gate = request.From.Origin
	request.From.Placement = placement

	// A full server still admits each gate's share, and an application gate can pose as many gates.
	// The ceiling bounds that.
	if request.NeedsSlot() && report.Window > 0 && report.Running >= report.Ceiling() {
		return refuseAsFull()
	}
	return nil
}

// refuseAsFull returns the failure on which a gate tries another server, or queues the request.
func refuseAsFull() *protocol.Failure {
	return protocol.Refuse(protocol.RefusedFull, "the model server is full")
}

// sharedWith reports whether a gate other than the given one has sent requests lately.
func (s *Server) sharedWith(gate string) bool {
	s.slots.mu.Lock()
	defer s.slots.mu.Unlock()
	return s.slots.senders.Besides(gate, time.Now())
}

// loadFrom counts the requests that use the server's capacity, as a gate sees them. It returns a
// report with only Running, Own, Others and OtherClients. Requests under the lease name no sender,
// and count as one gate's.
func (s *Server) loadFrom(gate string) (load balance.Report) {
	latestByGate := map[string]*exchange.Attempt{}
	for _, attempt := range s.runningAttempts() {
		kind := attempt.Kind()
		sender := ""
		switch {
		case kind == attempts.Leased:
		case kind == attempts.Balanced && attempt.Slot:
			sender = attempt.Request.SenderName()
		default:
			continue
		}

		load.Running++
		latest := latestByGate[sender]
		switch {
		case sender == gate:
			load.Own++
		case latest == nil || attempt.Began().After(latest.Began()):
			latestByGate[sender] = attempt
		}
	}

	for _, latest := range latestByGate {
		load.Others++
		load.OtherClients += max(1, latest.Clients)
	}
	return load
}

// observeWork updates the window from the running attempts.
func (s *Server) observeWork(running []*exchange.Attempt, now time.Time) {
	mixed := namesSeveralModels(running)

	s.slots.mu.Lock()
	unlimited := 0
	for _, attempt := range running {
		cameInSlowStart := attempt.Began().Before(s.slots.window.FirstFullAt)
		if attempt.Slot && (attempt.Unlimited || cameInSlowStart) {
			unlimited++
		}
	}
	s.slots.unlimited = unlimited
	if mixed {
		s.slots.lastMixed = now
	}
	s.slots.mu.Unlock()

	s.updateWindow(now)
}

// updateWindow gives the window the latest health check, and starts a probe if the window may be
// too small.
func (s *Server) updateWindow(now time.Time) {
	status := s.status()
	s.slots.mu.Lock()
	defer s.slots.mu.Unlock()
	// With adapters, the server's queue says nothing about its capacity.
	if !s.slots.queueShowsLimit(now) {
		return
	}

	count := s.Count()
	s.slots.window.CountOutput(s.parts.Load())
	s.slots.window.Observe(now, status.Running, status.overflow(status.Queued), count.Load())
	if count.Slots > 0 && s.slots.window.WantsProbe(count.Load()) {
		retry.Wake(s.slots.probeWanted)
	}
}
