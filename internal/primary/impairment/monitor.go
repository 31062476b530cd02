// SPDX-License-Identifier: Apache-2.0

// Package impairment finds local instances that pass their health checks but do not serve clients:
// gates cannot reach them, they fail nearly all requests, they stall, or their answers are wrong.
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
	"github.com/hastate/hastate/internal/gate/traffic"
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
	quarantine                    = 10 * time.Minute
	canaryTimeout, canaryInterval = 2 * time.Second, 5 * time.Second
)

// Monitor watches the instances of one node. All exported fields are required.
type Monitor struct {
	NodeID string
	// Holders are those of the local instances, by group.
	Holders map[string]*holder.Holder
	Group   func(name string) (*pb.Group, bool)
	Traffic *traffic.Meter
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
	traffic.Health
	cause   pb.OutageCause
	why     string
	failing string
}

func (m *Monitor) examine(group string, epoch uint64) finding {
	f := finding{Health: m.Traffic.Server(group).Judge(epoch)}
	if f.Failed > 0 {
		f.failing = fmt.Sprintf("its model server failed %d of the last %d requests", f.Failed, f.Requests)
	}
	f.why = cmp.Or(m.RouteProblem(group), m.gateProblem())
	if f.why != "" {
		f.cause = pb.OutageCause_OUTAGE_CAUSE_UNREACHABLE
	} else if f.AtFault {
		f.cause = pb.OutageCause_OUTAGE_CAUSE_REQUESTS_FAILING
		f.why = f.failing
	} else if why := m.suspicion(group); why != "" {
		f.cause = pb.OutageCause_OUTAGE_CAUSE_REQUESTS_FAILING
		f.why = why
	}
	return f
}

// suspicion returns why the health checks want a group's instance not to be the primary, or "".
func (m *Monitor) suspicion(group string) string {
	h := m.Holders[group]
	if h == nil {
		return ""
	}
	switch status := h.Status().Status; {
	case status.Suspicion.Wrong != "":
		return status.Reason
	case status.Suspicion.ShouldYield:
		return "its engine makes no progress"
	}
	return ""
}

// Describe adds the findings to a canvass response. It does no I/O.
func (m *Monitor) Describe(group string, r *peerpb.CanvassResponse) {
	g, _ := m.Group(group)
	f := m.examine(group, g.GetEpoch())
	r.Impaired = f.why
	r.Failing = f.failing
	r.FailedBefore = !f.Blamed.IsZero()
	r.HasServed = f.HasServed
	switch {
	case f.why != "" || cmp.Or(g.GetHolder(), g.GetLastHolder()) == m.NodeID:
	case time.Since(f.Blamed) < quarantine:
		r.Impaired = "its model server failed nearly all requests as the primary: restart it, or name it with --to"
	case m.lagging.Load():
		r.Impaired = m.Stale() // the node may have recovered since the last check
	}
}

// watch is what Run remembers about an instance.
type watch struct {
	digest   string
	restarts int
	// impaired is when the primary was first found impaired.
	impaired time.Time
	// canary is when it last got a canary request.
	canary time.Time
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
	now := m.Holders[group].Status()
	if now.Restarts != w.restarts || now.Status.Stopped || now.Status.Model.GetDigest() != w.digest {
		w.digest = now.Status.Model.GetDigest()
		w.restarts = now.Restarts
		m.Traffic.Server(group).Reset()
	}
	g, _ := m.Group(group)
	if g.GetHolder() != m.NodeID || g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING {
		*w = watch{digest: w.digest, restarts: w.restarts}
		return
	}
	f := m.examine(group, g.GetEpoch())
	if f.Failed > 0 && !f.AtFault && time.Since(w.canary) >= canaryInterval {
		w.canary = time.Now()
		m.runCanary(ctx, group)
	}
	ctx, cancel := context.WithTimeout(ctx, checkInterval)
	defer cancel()
	report := &pb.ReportService{Group: group, Epoch: g.GetEpoch(), Cause: f.cause}
	switch {
	case f.cause == 0:
		w.impaired = (time.Time{})
		w.recorded = false
		if w.outage != 0 && m.Record(ctx, report) {
			w.outage = 0
		}
		return
	case f.AtFault:
		w.impaired = f.Since
	case now.Status.Suspicion.ShouldYield && w.impaired.IsZero():
		w.impaired = time.Now().Add(-settleTime) // a stall has lasted that long already
	case w.impaired.IsZero():
		w.impaired = time.Now()
	}
	if ago := time.Since(w.impaired); ago >= settleTime {
		stillServes := now.Status.Suspicion.Slowed && !f.AtFault
		if !stillServes && (!w.recorded || w.outage != g.GetEpoch()) {
			report.AgoMs = clock.Millis(ago)
			w.outage = g.GetEpoch()
			w.recorded = m.Record(ctx, report)
		}
		m.Replace(ctx, group)
	}
}

// runCanary asks the server for work that is known to be valid. A server that is only slow or
// busy is not blamed.
func (m *Monitor) runCanary(ctx context.Context, group string) {
	began := time.Now()
	limit := uint32(canaryTimeout / time.Millisecond)
	r := m.Holders[group].Canvass(ctx, &peerpb.CanvassRequest{ProbeMs: limit, CanaryMs: limit})
	if r.GetState() == pb.InstanceState_INSTANCE_STATE_DOWN && r.GetLoad() == 0 && time.Since(began) < canaryTimeout {
		m.Traffic.Server(group).CanaryFailed()
	}
}
