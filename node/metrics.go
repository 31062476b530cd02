// SPDX-License-Identifier: Apache-2.0

package node

import (
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// metrics is what /metrics shows: read when scraped, so that nothing is counted
// twice.
type metrics struct{ registry *prometheus.Registry }

// newMetrics registers the node's figures.
func newMetrics(n *Node) *metrics {
	m := &metrics{registry: prometheus.NewRegistry()}
	m.registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), &nodeCollector{n: n})
	for _, in := range n.cfg.Instances {
		if in.Metrics != nil {
			m.registry.MustRegister(in.Metrics)
		}
	}
	if n.gate != nil {
		m.registry.MustRegister(n.gate.Collectors()...)
	}
	return m
}

// nodeCollector reads the node at each scrape.
type nodeCollector struct{ n *Node }

var (
	descLeader   = prometheus.NewDesc("hastate_raft_leader", "1 if this node is the Raft leader.", nil, nil)
	descTerm     = prometheus.NewDesc("hastate_raft_term", "Raft term.", nil, nil)
	descCommit   = prometheus.NewDesc("hastate_raft_commit_index", "Commit index.", nil, nil)
	descApplied  = prometheus.NewDesc("hastate_applied_index", "Log index applied to the state.", nil, nil)
	descFlushed  = prometheus.NewDesc("hastate_flushed_index", "Log index that is durable in the state file.", nil, nil)
	descFirst    = prometheus.NewDesc("hastate_log_first_index", "Oldest retained log index.", nil, nil)
	descRevision = prometheus.NewDesc("hastate_revision", "Revision of the state.", nil, nil)
	descStalled  = prometheus.NewDesc("hastate_log_stalled_seconds", "Duration so far of the log write in progress.", nil, nil)
	descSlow     = prometheus.NewDesc("hastate_log_slow_writes_total", "Writes to the log that took longer than a heartbeat timeout.", nil, nil)
	descHalts    = prometheus.NewDesc("hastate_standstills_total", "Times this process was paused long enough that peers may have considered it down.", nil, nil)
	descTerms    = prometheus.NewDesc("hastate_terms_led_total", "Terms that this node has led.", nil, nil)
	descInstance = prometheus.NewDesc("hastate_instance_ready", "1 if the local instance is ready.", []string{"group"}, nil)
	descState    = prometheus.NewDesc("hastate_instance_state", "1 for the current state of the local instance; cause is the kind of evidence for it.", []string{"group", "state", "cause"}, nil)
	descSteps    = prometheus.NewDesc("hastate_instance_steps_total", "Units of work the engine has completed, 0 if it does not report them.", []string{"group"}, nil)
	descWork     = prometheus.NewDesc("hastate_instance_requests", "Requests running or queued in the engine.", []string{"group", "where"}, nil)
	descStill    = prometheus.NewDesc("hastate_instance_still_seconds", "Time for which the engine has made no progress despite having requests.", []string{"group"}, nil)
	descPaused   = prometheus.NewDesc("hastate_group_paused", "1 if automatic failover of the group is paused or held.", []string{"group"}, nil)
	descPrimary  = prometheus.NewDesc("hastate_primary", "1 if the local instance is the primary of the group.", []string{"group"}, nil)
	descEpoch    = prometheus.NewDesc("hastate_group_epoch", "Newest epoch of the group.", []string{"group"}, nil)
	descVacant   = prometheus.NewDesc("hastate_group_vacant", "1 if no node holds the lease of the group.", []string{"group"}, nil)
	descMoves    = prometheus.NewDesc("hastate_group_transitions_total", "Transitions of the group.", []string{"group"}, nil)
	descExpires  = prometheus.NewDesc("hastate_certificate_expires_seconds", "Expiry time of the certificate or its CA, whichever is earlier, in Unix seconds.", []string{"file"}, nil)
	descReady    = prometheus.NewDesc("hastate_ready", "1 if this node can serve the API.", nil, nil)
)

// Describe lists the figures.
func (c *nodeCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{descLeader, descTerm, descCommit, descApplied, descFlushed, descFirst, descRevision, descStalled, descSlow, descHalts, descTerms, descInstance, descState, descSteps, descWork, descStill, descPaused, descPrimary, descEpoch, descVacant, descMoves, descExpires, descReady} {
		ch <- d
	}
}

// Collect reads them.
func (c *nodeCollector) Collect(ch chan<- prometheus.Metric) {
	n := c.n
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	applied, _ := n.machine.Applied()
	ready, _ := n.Ready()
	gauge(descLeader, number(n.raft.State() == raft.Leader))
	gauge(descTerm, float64(n.raft.CurrentTerm()))
	gauge(descCommit, float64(n.raft.CommitIndex()))
	gauge(descApplied, float64(applied))
	gauge(descFlushed, float64(n.machine.Flushed()))
	if first, err := n.FirstLogIndex(); err == nil {
		gauge(descFirst, float64(first))
	}
	gauge(descRevision, float64(n.machine.Revision()))
	gauge(descStalled, n.dir.Log.Stalled().Seconds())
	gauge(descReady, number(ready))
	count := func(d *prometheus.Desc, v uint64) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v))
	}
	count(descSlow, n.slow.count.Load())
	count(descHalts, n.standstills.count.Load())
	count(descTerms, n.consensus.TermsLed())
	expires := map[string]int64{} // the gate may have the same file
	for _, c := range n.cfg.Certificates {
		expires[c.files.Cert] = c.now.Load().until.Unix()
	}
	for file, at := range expires {
		gauge(descExpires, float64(at), file)
	}
	for group, h := range n.holders {
		s := h.Status().Status
		gauge(descInstance, number(s.State == pb.InstanceState_INSTANCE_STATE_READY), group)
		gauge(descState, 1, group, stateWord(s.State), s.Cause)
		ch <- prometheus.MustNewConstMetric(descSteps, prometheus.CounterValue, float64(s.Steps), group)
		gauge(descWork, float64(s.InFlight), group, "running")
		gauge(descWork, float64(s.Queued), group, "queued")
		gauge(descStill, s.Still.Seconds(), group)
		_, serves := h.Primary()
		gauge(descPrimary, number(serves), group)
	}
	for _, g := range n.machine.Groups() {
		gauge(descEpoch, float64(g.GetEpoch()), g.GetName())
		gauge(descPaused, number(g.GetPaused() || g.GetHeld()), g.GetName())
		gauge(descVacant, number(g.GetHolder() == ""), g.GetName())
		ch <- prometheus.MustNewConstMetric(descMoves, prometheus.CounterValue, float64(g.GetTransitions()), g.GetName())
	}
}

func number(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}
