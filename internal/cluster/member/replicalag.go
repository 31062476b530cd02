// SPDX-License-Identifier: Apache-2.0

package member

import (
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/primary/eligibility"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This file reports how far the replicas are behind, for status and metrics. It uses only
// what the node already knows, so it never waits for the link to them.

// maxLag is the lag from which status shows a problem.
const maxLag = 30 * time.Second

// LagMeter measures the lag as one node sees it. All fields are required.
type LagMeter struct {
	// FreshAsOf is when this node last had every acknowledged write; false if not since it started.
	FreshAsOf func() (clock.Instant, bool)
	// StoredAt is when this node stored a log entry, or when it started if that was later.
	StoredAt func(index uint64) clock.Instant
	// LoggedBy is the leader's wall time for the end of the log that this node found at its start,
	// or zero if index is past that end.
	LoggedBy func(index uint64) time.Time
}

// Replicas returns the lag of every replica, including this node, self, if it is one.
func (m LagMeter) Replicas(
	self raft.ServerID,
	members []*pb.Member,
	offSite eligibility.OffSite,
	now clock.Instant,
) []*pb.ReplicaLag {
	newest := eligibility.NewestIndex(members, 0)
	own, known := m.ownLag(self, members, now)
	var out []*pb.ReplicaLag
	for _, r := range members {
		if r.GetRole() != pb.MemberRole_MEMBER_ROLE_REPLICA {
			continue
		}
		lag := &pb.ReplicaLag{NodeId: r.GetNodeId(), OffSiteZone: offSite[r.GetNodeId()]}
		out = append(out, lag)
		applied := r.GetAppliedIndex()
		if applied == 0 || !known {
			continue
		}
		// This node cannot see the writes that it lacks itself, so no replica is shown as fresher.
		age := own
		if r.GetNodeId() != string(self) {
			// The age of the first entry that it lacks. A silent replica is at least as old as its
			// silence.
			//nolint:gosec // a duration
			age = max(age, now.Sub(m.StoredAt(applied+1)), time.Duration(r.GetLastContactMs())*time.Millisecond)
			// That entry is from before this node started.
			if logged := m.LoggedBy(applied + 1); !logged.IsZero() {
				age = max(age, time.Since(logged))
			}
		}
		lag.Known = true
		lag.Entries = newest - applied
		lag.Ms = clock.Millis(max(age, 0))
	}
	return out
}

// ownLag is the time for which this node may lack acknowledged writes.
func (m LagMeter) ownLag(self raft.ServerID, members []*pb.Member, now clock.Instant) (lag time.Duration, known bool) {
	if asOf, fresh := m.FreshAsOf(); fresh {
		return now.Sub(asOf), true
	}
	for _, r := range members {
		if r.GetNodeId() == string(self) { // It restarted without a leader, so only the wall clock can tell.
			logged := m.LoggedBy(r.GetAppliedIndex())
			return time.Since(logged), !logged.IsZero()
		}
	}
	return 0, false
}

// LagProblems names the off-site replicas that are too far behind. Those that do not respond have
// their own line in status.
func LagProblems(replicas []*pb.ReplicaLag, responds func(node string) bool) []problem.Problem {
	var out []problem.Problem
	for _, r := range replicas {
		if r.GetOffSiteZone() != "" && r.GetMs() >= clock.Millis(maxLag) && responds(r.GetNodeId()) {
			out = append(out, problem.New(problem.ReplicaBehind, problem.Subject{Node: r.GetNodeId()},
				"off-site replica %s is %d s behind", r.GetNodeId(), r.GetMs()/1000).
				Fix("check its disk and its link to the main site"))
		}
	}
	return out
}

var (
	descEntries = prometheus.NewDesc(
		"hastate_replica_lag_entries",
		"Log entries that the replica is known to lack.",
		[]string{"replica"},
		nil,
	)
	descSeconds = prometheus.NewDesc(
		"hastate_replica_lag_seconds",
		"Time for which the replica may lack acknowledged writes.",
		[]string{"replica"},
		nil,
	)
)

// LagCollector exports the lag that it returns as metrics.
type LagCollector func() []*pb.ReplicaLag

// Describe implements prometheus.Collector.
func (LagCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- descEntries
	ch <- descSeconds
}

// Collect implements prometheus.Collector.
func (c LagCollector) Collect(ch chan<- prometheus.Metric) {
	for _, r := range c() {
		if r.GetKnown() {
			ch <- prometheus.MustNewConstMetric(
				descEntries, prometheus.GaugeValue, float64(r.GetEntries()), r.GetNodeId(),
			)
			ch <- prometheus.MustNewConstMetric(
				descSeconds, prometheus.GaugeValue, float64(r.GetMs())/1000, r.GetNodeId(),
			)
		}
	}
}
