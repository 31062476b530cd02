// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// nodeCollector reads the node at each scrape.
type nodeCollector Config

var (
	descLeader   = prometheus.NewDesc("hastate_raft_leader", "1 if this node is the Raft leader.", nil, nil)
	descTerm     = prometheus.NewDesc("hastate_raft_term", "Raft term.", nil, nil)
	descCommit   = prometheus.NewDesc("hastate_raft_commit_index", "Commit index.", nil, nil)
	descApplied  = prometheus.NewDesc("hastate_applied_index", "Log index applied to the state.", nil, nil)
	descFlushed  = prometheus.NewDesc("hastate_flushed_index", "Log index that is durable in the state file.", nil, nil)
	descFirst    = prometheus.NewDesc("hastate_log_first_index", "Oldest retained log index.", nil, nil)
	descRevision = prometheus.NewDesc("hastate_revision", "Revision of the state.", nil, nil)
	descStalled  = prometheus.NewDesc(
		"hastate_log_stalled_seconds",
		"Duration so far of the log write in progress.",
		nil,
		nil,
	)
	descSlow = prometheus.NewDesc(
		"hastate_log_slow_writes_total",
		"Writes to the log that took longer than a heartbeat timeout.",
		nil,
		nil,
	)
	descHalts = prometheus.NewDesc(
		"hastate_standstills_total",
		"Times this process was paused long enough that peers may have considered it down.",
		nil,
		nil,
	)
	descTerms    = prometheus.NewDesc("hastate_terms_led_total", "Terms that this node has led.", nil, nil)
	descInstance = prometheus.NewDesc(
		"hastate_instance_ready",
		"1 if the local instance is ready.",
		[]string{"group"},
		nil,
	)
	descState = prometheus.NewDesc(
		"hastate_instance_state",
		"1 for the current state of the local instance; cause is the kind of evidence for it.",
		[]string{"group", "state", "cause"},
		nil,
	)
	descSteps = prometheus.NewDesc(
		"hastate_instance_steps_total",
		"Units of work the engine has completed, 0 if it does not report them.",
		[]string{"group"},
		nil,
	)
	descWork = prometheus.NewDesc(
		"hastate_instance_requests",
		"Requests running or queued in the engine.",
		[]string{"group", "where"},
		nil,
	)
	descStill = prometheus.NewDesc(
		"hastate_instance_still_seconds",
		"Time for which the engine has made no progress despite having requests.",
		[]string{"group"},
		nil,
	)
	descPaused = prometheus.NewDesc(
		"hastate_group_paused",
		"1 if automatic failover of the group is paused or held.",
		[]string{"group"},
		nil,
	)
	descPrimary = prometheus.NewDesc(
		"hastate_primary",
		"1 if the local instance is the primary of the group.",
		[]string{"group"},
		nil,
	)
	descEpoch  = prometheus.NewDesc("hastate_group_epoch", "Newest epoch of the group.", []string{"group"}, nil)
	descVacant = prometheus.NewDesc(
		"hastate_group_vacant",
		"1 if no node holds the lease of the group.",
		[]string{"group"},
		nil,
	)
	descMoves = prometheus.NewDesc(
		"hastate_group_transitions_total",
		"Transitions of the group.",
		[]string{"group"},
		nil,
	)
	descExpires = prometheus.NewDesc(
		"hastate_certificate_expires_seconds",
		"Expiry time of the certificate or its CA, whichever is earlier, in Unix seconds.",
		[]string{"file"},
		nil,
	)
	descExpiring = prometheus.NewDesc(
		"hastate_certificate_expiring",
		"1 if the certificate or its CA has expired, or has less than 30 days and less than a quarter of its life left.",
		[]string{"file"},
		nil,
	)
	descReady = prometheus.NewDesc("hastate_ready", "1 if this node can serve the API.", nil, nil)
)

// Describe lists the figures.
func (c nodeCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		descLeader, descTerm, descCommit, descApplied, descFlushed, descFirst, descRevision, descStalled, descSlow,
		descHalts, descTerms, descInstance, descState, descSteps, descWork, descStill, descPaused, descPrimary,
		descEpoch, descVacant, descMoves, descExpires, descExpiring, descReady,
	} {
		ch <- d
	}
}

// Collect reads them.
func (c nodeCollector) Collect(ch chan<- prometheus.Metric) {
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	applied, _ := c.Dir.State.Applied()
	ready, _ := c.Ready()
	gauge(descLeader, number(c.Raft.Raft.State() == raft.Leader))
	gauge(descTerm, float64(c.Raft.Raft.CurrentTerm()))
	gauge(descCommit, float64(c.Raft.Raft.CommitIndex()))
	gauge(descApplied, float64(applied))
	gauge(descFlushed, float64(c.Dir.State.Flushed()))
	if first, err := c.Dir.Log.FirstIndex(); err == nil {
		gauge(descFirst, float64(first))
	}
	gauge(descRevision, float64(c.Dir.State.Revision()))
	gauge(descStalled, c.Dir.Log.Stalled().Seconds())
	gauge(descReady, number(ready))
	count := func(d *prometheus.Desc, v uint64) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v))
	}
	slow, pauses := c.Raft.Delays()
	count(descSlow, slow)
	count(descHalts, pauses)
	count(descTerms, c.Raft.TermsLed())
	collected := map[string]bool{} // the gate may have the same file
	for _, cert := range c.Certificates {
		if file, at := cert.Expiry(); !collected[file] {
			collected[file] = true
			gauge(descExpires, float64(at.Unix()), file)
			gauge(descExpiring, number(cert.Expiring(time.Now())), file)
		}
	}
	for group, h := range c.Holders {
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
	for _, g := range c.Dir.State.Groups() {
		gauge(descEpoch, float64(g.GetEpoch()), g.GetName())
		gauge(descPaused, number(g.GetPaused() || g.GetHeld()), g.GetName())
		gauge(descVacant, number(g.GetHolder() == ""), g.GetName())
		ch <- prometheus.MustNewConstMetric(
			descMoves,
			prometheus.CounterValue,
			float64(g.GetTransitions()),
			g.GetName(),
		)
	}
}

func number(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}
