// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"cmp"
	"time"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// stepTime is how early a request must reach a server so that it does not miss the next batch.
	stepTime = 400 * time.Millisecond
	// revertingPenalty divides the weight of a server whose version is being rolled back.
	revertingPenalty = 8
)

// Report describes the local server to the gates that balance over it. s may be nil.
func (s *Server) Report() balance.Report {
	report := s.reportWithoutPace()
	if s != nil {
		s.slots.mu.Lock()
		defer s.slots.mu.Unlock()
		report.Pace = s.slots.meter.Pace(time.Now())
	}
	return report
}

// reportWithoutPace leaves out the medians, which cost too much for each request. s may be nil.
func (s *Server) reportWithoutPace() balance.Report {
	if s == nil {
		return balance.Report{}
	}
	now := time.Now()
	status := s.status()

	report := balance.Report{
		Running:       s.Count().Load(),
		Capacity:      s.capacity(),
		Weight:        cmp.Or(s.Weight, 1),
		StoresNothing: s.storesNothing.Load(),
		PriorityOrder: s.priorityOrder.Load(),
		Doubtful:      status.Suspicion.Doubtful,
		Stalled:       status.stalled(),
		Slowed:        status.Suspicion.Slowed,
		Wrong:         status.Suspicion.Wrong != "",
		Failing:       status.Suspicion.Failing.Failed > 0,
		Slowdown:      status.Suspicion.Slowdown,
		Unreliable:    status.Suspicion.Unreliable,
		Overtaken:     s.overtaken.requests(),

		LongestAnswered: status.Suspicion.LongestAnswered,
		LargestAnswered: s.largestAnswered.Load(),
	}
	if report.Stalled {
		report.Causes = s.causes(status)
	}
	report.Queued = waitingOf(report.Running, status)
	report.Draining = s.demoting() || status.Isolated || s.slots.withdrawn.Load() > 0
	report.Accepting = s.Ready() && !report.Draining && s.slots.cordoned.Load() == 0
	s.addModels(&report, status)
	survived := s.survivedLoad()

	// Add the measurements.
	s.slots.mu.Lock()
	defer s.slots.mu.Unlock()
	report.Window = s.declaredCapacity()
	report.PeakRunning = max(s.slots.window.PeakRunning, status.Running)
	report.Shared = s.slots.senders.Besides(exchange.LocalGate, now)

	// The models of requests from before a reload are not known, so they may be waiting for an adapter.
	s.slots.inherited.observe(status, report.Running)
	if s.slots.inherited.queued > 0 && report.ListsSeveral() {
		s.slots.lastMixed = now
	}
	report.Unlimited = min(s.slots.unlimited, report.Running) + s.slots.inherited.atMost
	s.adjustWindow(&report, now)
	if survived > 0 && (report.Window == 0 || survived <= report.Window) {
		report.Window = survived
		report.Learned = false
	}
	return report
}

// addModels adds to a report what the server can serve, and its part in a rollout.
func (s *Server) addModels(report *balance.Report, status InstanceStatus) {
	if offer := s.offer.Load(); offer != nil {
		report.Offer = *offer
	}
	report.Incoming = status.Incoming // whether a rollout is moving the group to this server's version
	if status.Reverting {
		report.Weight /= revertingPenalty
	}
}

// adjustWindow corrects a report's window, which is how many requests gates send the server before
// they queue the rest. It starts as the declared capacity, or 0 if that is unknown. The caller
// holds slots.mu.
func (s *Server) adjustWindow(report *balance.Report, now time.Time) {
	traits := kinds.Of(s.Kind).Capacity
	reportsLoad := traits.LoadPath != ""
	fixed := s.Capacity > 0 || (report.Window > 0 && traits.Fixed)
	learned := s.slots.window.Size
	learnedIsTighter := learned > 0 && (report.Window == 0 || learned < report.Window)
	servesAdapters := !s.slots.queueShowsLimit(now)

	switch {
	case servesAdapters && (!fixed || reportsLoad):
		// Requests may be waiting for an adapter, so the server's limit is unknown. Only a fixed
		// capacity still holds, unless the server's capacity shows only in its queue.
		report.Capacity = 0
		report.Window = 0
		report.Mixed = true
	case !fixed && learnedIsTighter:
		report.Window = learned
		report.Slots = s.slots.window.Slots
		report.Learned = true
	}

	// Requests that take a single batch must be at the server before that batch starts. Allow for
	// them, up to twice the window. Other kinds of server may have no queue.
	if reportsLoad {
		nextBatch := int(s.slots.singleBatch.PerSecond(now) * stepTime.Seconds())
		report.Window += min(report.Window, nextBatch)
	}
}

// ReportTo is Report with the part of the load that a gate has sent. s may be nil.
func (s *Server) ReportTo(gate string) balance.Report {
	report := s.Report()
	if s != nil {
		s.pooled.Store(true)
		load := s.loadFrom(gate)
		report.Running = load.Running
		report.Own = load.Own
		report.Others = load.Others
		report.OtherClients = load.OtherClients
		report.Shared = s.sharedWith(gate)
	}
	return report
}

// Load describes the server for status. member says whether its group is balanced over it.
func (s *Server) Load(member bool) *pb.ServerLoad {
	sent := s.Count().Load()
	report := s.Report()
	status := s.status()
	waiting := waitingOf(sent, status)
	return &pb.ServerLoad{
		Running:  uint32(sent - waiting),
		Waiting:  uint32(waiting),
		Requests: s.recent.Sum(),
		InPool:   member && report.Accepting && (!report.Stalled || status.Suspicion.Brief) && !report.Wrong,
		Failing:  report.Failing,
	}
}

// waitingOf estimates how many of the sent requests wait in the server's queue. last has the
// server's own figures, which are as old as its last health check. Requests that have ended since
// then have made room, so no more can wait than those beyond what it ran then.
func waitingOf(sent int, last InstanceStatus) int {
	notRunning := sent - max(1, last.Running)
	return max(0, min(last.Queued, notRunning))
}
