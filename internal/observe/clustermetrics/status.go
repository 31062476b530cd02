// SPDX-License-Identifier: Apache-2.0

// Package clustermetrics exports the cluster's health as Prometheus metrics: quorum, peers,
// standbys and outages. Labels are node IDs, existing groups and fixed words, so they are bounded.
package clustermetrics

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/base/build"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	statusTimeout = time.Second
	// statusTTL limits how often scrapes, which are unauthenticated, make the leader query its
	// peers.
	statusTTL = time.Second
)

func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, labels, nil)
}

var (
	descBuild = desc("hastate_build_info", "Always 1; the labels describe the binary.", "version", "commit",
		"go_version")
	descNode      = desc("hastate_node_info", "Always 1; maps the scrape target to its node ID.", "node_id")
	descVoters    = desc("hastate_voters", "Voters in the cluster.")
	descReachable = desc("hastate_voters_reachable", "Voters that this node can reach, including itself.")
	descTolerance = desc("hastate_failure_tolerance",
		"Further hosts with voters that can fail before quorum is lost; 0 also if it is lost.")
	descPeer       = desc("hastate_peer_reachable", "1 if this node can reach the other member.", "peer")
	descLagEntries = desc(
		"hastate_peer_lag_entries",
		"Log entries that the member had not applied at its last report, which it sends about once a second. "+
			"Only on the leader.",
		"peer",
	)
	descLagSeconds = desc(
		"hastate_peer_lag_seconds",
		"Age of the oldest log entry that the member had not applied at its last report. Only on the leader.",
		"peer",
	)
	descStandbys = desc("hastate_group_eligible_standbys", "Standbys that could take over now. Only on the leader.",
		"group")
	descProblems = desc("hastate_status_problems", "Problems that hactl status reports. Only on the leader.")
	descProblem  = desc("hastate_status_problem",
		"Problems that hactl status reports with this code and subject. Only on the leader.",
		"code", "host", "node_id", "group", "key")
	descDrained = desc("hastate_node_drained",
		"1 for each node of a drained host, with the group of its model server. Only on the leader.",
		"node_id", "host", "group")
)

// Status is a prometheus.Collector for the figures of hactl status. All exported fields are
// required.
type Status struct {
	NodeID  string
	Version string
	// Leads reports whether this node is the Raft leader.
	Leads func() bool
	// Read returns this node's status.
	Read func(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error)
	// Age is how long ago this node stored a log entry.
	Age func(index uint64) time.Duration

	mu     sync.Mutex
	cached *pb.StatusResponse
	readAt time.Time
}

// Describe implements prometheus.Collector.
func (*Status) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		descBuild, descNode, descVoters, descReachable, descTolerance, descPeer, descLagEntries, descLagSeconds,
		descStandbys, descProblems, descProblem, descDrained,
	} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (s *Status) Collect(ch chan<- prometheus.Metric) {
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	gauge(descBuild, 1, s.Version, build.Commit(), runtime.Version())
	gauge(descNode, 1, s.NodeID)
	leads := s.Leads()
	st, err := s.read(leads)
	if err != nil {
		return // an invalid metric would fail the whole scrape
	}
	gauge(descVoters, float64(st.GetQuorum().GetVoters()))
	gauge(descReachable, float64(st.GetQuorum().GetReachable()))
	gauge(descTolerance, float64(st.GetQuorum().GetCanLose()))
	for _, m := range st.GetMembers() {
		if m.GetNodeId() == s.NodeID {
			continue
		}
		var reachable, lag float64
		if m.GetReachable() {
			reachable = 1
		}
		gauge(descPeer, reachable, m.GetNodeId())
		if applied := m.GetAppliedIndex(); leads && applied > 0 { // 0 is unknown
			behind := max(st.GetAppliedIndex(), applied) - applied
			if behind > 0 {
				lag = s.Age(applied + 1).Seconds()
			}
			gauge(descLagEntries, float64(behind), m.GetNodeId())
			gauge(descLagSeconds, lag, m.GetNodeId())
		}
	}
	if leads {
		problems := st.GetProblemDetails()
		gauge(descProblems, float64(len(problems)))
		counts := map[[5]string]float64{}
		for _, p := range problems {
			counts[[...]string{p.GetCode(), p.GetHost(), p.GetNodeId(), p.GetGroup(), p.GetKey()}]++
		}
		for labels, count := range counts {
			gauge(descProblem, count, labels[:]...)
		}
		groupOf := map[string]string{}
		for _, in := range st.GetInstances() {
			groupOf[in.GetNodeId()] = in.GetGroup()
		}
		for _, drained := range st.GetDrainedHosts() {
			for _, id := range drained.GetNodeIds() {
				gauge(descDrained, 1, id, drained.GetHost(), groupOf[id])
			}
		}
		for _, standbys := range st.GetStandbys() {
			gauge(descStandbys, float64(standbys.GetEligible()), standbys.GetGroup())
		}
	}
}

// read returns the status. The leader queries its peers, because only a standby's own node knows
// all that would keep it from taking over.
func (s *Status) read(leads bool) (*pb.StatusResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if leads && s.cached != nil && time.Since(s.readAt) < statusTTL {
		return s.cached, nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), statusTimeout)
	defer cancel()
	st, err := s.Read(ctx, &pb.StatusRequest{AskOthers: leads})
	if leads {
		s.cached = st
		s.readAt = time.Now()
	}
	return st, err
}
