// SPDX-License-Identifier: Apache-2.0

// Package impairment finds local instances that pass their health checks but do not serve clients:
// gates cannot reach them, they fail nearly all requests, they stall, or their answers are wrong.
// Package tracker judges all but the first.
// The findings go into the node's canvass response, which elections, status and /standby share.
package impairment

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/holder"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	checkInterval = time.Second
	// reportTTL is how long another gate's report counts. The gate repeats it while the fault
	// lasts.
	reportTTL = 15 * time.Second
	// settleTime is how long a fault must last before it leads to a decision.
	settleTime = 3 * time.Second
	// quarantine is how long a standby stays impaired after it failed requests as the primary.
	quarantine = 10 * time.Minute
)

// Monitor watches the instances of one node. All exported fields are required.
type Monitor struct {
	NodeID string
	// Holders are those of the local instances, by group.
	Holders map[string]*holder.Holder
	Group   func(name string) (*pb.Group, bool)
	// OtherGates returns the other nodes that have a gate and respond.
	OtherGates func() []string
	// RouteProblem says why the local gate cannot connect to a group's instance, or is empty.
	RouteProblem func(group string) string
	// Stale says why this node's state lags behind a known leader, or is empty.
	Stale func() string
	// Replace asks the leader to replace the local primary of a group.
	Replace func(ctx context.Context, group string)
	// Record writes to the availability record, and reports whether it succeeded.
	Record func(context.Context, *pb.ReportService) bool

	// lagging is set if Stale had lasted for settleTime at the last check.
	lagging atomic.Bool
	// mu guards the fields below.
	mu sync.Mutex
	// unreachable has when each node last reported that it cannot connect to this node's gate.
	unreachable map[string]time.Time
	// records has how each instance has done as a primary, by group.
	records map[string]record
}

// record is what elections need to know about an instance's past.
type record struct {
	// blamedAt is when it was last blamed for errors as the primary, or zero if it has worked since.
	blamedAt time.Time
	// servedIn is the latest epoch in which it has shown that it works.
	servedIn uint64
}

// GateReachable records whether another node's gate can connect to this node's.
func (m *Monitor) GateReachable(from string, reachable bool) {
	known := slices.Contains(m.OtherGates(), from)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.unreachable == nil {
		m.unreachable = map[string]time.Time{}
	}
	delete(m.unreachable, from)
	if known && !reachable {
		m.unreachable[from] = time.Now()
	}
}

// gateProblem is empty unless most other gates cannot connect to this node's.
func (m *Monitor) gateProblem() string {
	others := m.OtherGates()
	m.mu.Lock()
	defer m.mu.Unlock()
	blocked := slices.DeleteFunc(slices.Clone(others), func(id string) bool {
		return time.Since(m.unreachable[id]) > reportTTL
	})
	if 2*len(blocked) <= len(others) {
		return ""
	}
	slices.Sort(blocked)
	return "its gate is unreachable from " + strings.Join(blocked, ", ") + ": check the firewall and --gate-advertise"
}

// finding is the condition of one instance. cause is 0 if nothing keeps it from serving.
type finding struct {
	cause pb.OutageCause
	why   string
	// age is for how long that has certainly been so.
	age time.Duration
	// failing describes the errors of a primary, even if its requests may be at fault.
	failing string
	// blamed is set if the server is.
	blamed bool
	// onlySlow is set if it still serves its clients.
	onlySlow bool
}

func (m *Monitor) examine(group string, isPrimary bool) finding {
	var f finding
	status := m.status(group)
	suspicion := status.Suspicion
	if failing := suspicion.Failing; isPrimary && failing.Failed > 0 {
		f.failing = fmt.Sprintf("its model server failed %d of the last %d requests", failing.Failed, failing.Requests)
		f.blamed = failing.Blamed
	}

	f.cause = pb.OutageCause_OUTAGE_CAUSE_REQUESTS_FAILING
	switch unreachable := cmp.Or(m.RouteProblem(group), m.gateProblem()); {
	case unreachable != "":
		f.cause = pb.OutageCause_OUTAGE_CAUSE_UNREACHABLE
		f.why = unreachable
	case f.blamed:
		f.why = f.failing
		f.age = suspicion.Failing.Age
	case suspicion.Wrong != "":
		f.why = status.Reason
		f.onlySlow = suspicion.Slowed
	case suspicion.ShouldYield:
		f.why = "its engine makes no progress"
		f.age = settleTime
	default:
		f.cause = 0
	}
	return f
}

// status returns what the health checks say about a group's instance.
func (m *Monitor) status(group string) holder.Status {
	if h := m.Holders[group]; h != nil {
		return h.Status().Status
	}
	return holder.Status{}
}

func (m *Monitor) recordOf(group string) record {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.records[group]
}

func (m *Monitor) setRecord(group string, r record) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.records == nil {
		m.records = map[string]record{}
	}
	m.records[group] = r
}

// Describe adds the findings to a canvass response. It does no I/O.
func (m *Monitor) Describe(group string, r *peerpb.CanvassResponse) {
	g, _ := m.Group(group)
	f := m.examine(group, g.GetHolder() == m.NodeID)
	past := m.recordOf(group)
	r.Impaired = f.why
	r.Failing = f.failing
	r.FailedBefore = f.blamed || !past.blamedAt.IsZero()
	r.HasServed = past.servedIn != 0 && past.servedIn == g.GetEpoch()
	switch {
	case f.why != "" || cmp.Or(g.GetHolder(), g.GetLastHolder()) == m.NodeID:
	case time.Since(past.blamedAt) < quarantine:
		r.Impaired = "its model server failed nearly all requests as the primary: restart it, or name it with --to"
	case m.lagging.Load():
		r.Impaired = m.Stale() // the node may have recovered since the last check
	}
}

// watch is what Run remembers about an instance.
type watch struct {
	digest   string
	restarts int
	streaks  uint64
	term
}

// term is what Run remembers while an instance is the primary.
type term struct {
	// began is when it was first seen in that role.
	began time.Time
	// impaired is when it was first found impaired.
	impaired time.Time
	// outage is the epoch for which the availability record may have an open outage, or 0.
	outage   uint64
	recorded bool
}

// Run checks the instances until ctx ends.
func (m *Monitor) Run(ctx context.Context) error {
	watches := map[string]*watch{}
	current := time.Now()
	for group := range m.Holders {
		watches[group] = &watch{}
	}
	for retry.Sleep(ctx, clock.InAligned(checkInterval)) == nil {
		if m.Stale() == "" {
			current = time.Now()
		}
		m.lagging.Store(time.Since(current) >= settleTime) // every node lags briefly after an election
		for group, w := range watches {
			m.check(ctx, group, w)
		}
	}
	return nil
}

func (m *Monitor) check(ctx context.Context, group string, w *watch) {
	g, _ := m.Group(group)
	isPrimary := g.GetHolder() == m.NodeID && g.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING
	f := m.examine(group, isPrimary)
	m.updateRecord(group, g.GetEpoch(), f, w)
	if !isPrimary {
		w.term = term{}
		return
	}
	if w.began.IsZero() {
		w.began = time.Now()
		f.age = 0 // the health checks may not have heard of the new lease yet
	}

	ctx, cancel := context.WithTimeout(ctx, checkInterval)
	defer cancel()
	report := &pb.ReportService{Group: group, Epoch: g.GetEpoch(), Cause: f.cause}
	if f.cause == 0 {
		w.impaired = time.Time{}
		w.recorded = false
		if w.outage != 0 && m.Record(ctx, report) {
			w.outage = 0
		}
		return
	}

	if since := time.Now().Add(-f.age); w.impaired.IsZero() || since.Before(w.impaired) {
		w.impaired = since
	}
	if ago := time.Since(w.impaired); ago >= settleTime {
		if !f.onlySlow && (!w.recorded || w.outage != g.GetEpoch()) {
			report.AgoMs = clock.Millis(ago)
			w.outage = g.GetEpoch()
			w.recorded = m.Record(ctx, report)
		}
		m.Replace(ctx, group)
	}
}

// updateRecord notes blame. A restart, another model and a streak of successes each clear that.
func (m *Monitor) updateRecord(group string, epoch uint64, f finding, w *watch) {
	now := m.Holders[group].Status()
	digest := now.Status.Model.GetDigest()
	streaks := now.Status.Suspicion.Streaks
	past := m.recordOf(group)

	if streaks > w.streaks {
		past = record{servedIn: epoch}
	}
	if now.Restarts != w.restarts || now.Status.Stopped || digest != w.digest {
		past.blamedAt = time.Time{}
	}
	if f.blamed {
		past.blamedAt = time.Now()
	}

	m.setRecord(group, past)
	w.digest = digest
	w.restarts = now.Restarts
	w.streaks = max(w.streaks, streaks)
}
