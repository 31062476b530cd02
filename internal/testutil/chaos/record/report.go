// SPDX-License-Identifier: Apache-2.0

package record

import "github.com/hastate/hastate/internal/base/clock"

// OutcomesMetric is the metric that counts each request once.
const OutcomesMetric = "hastate_gate_outcomes_total"

// Outcomes counts requests by whether their client got the whole response.
type Outcomes struct {
	Complete uint64 `json:"complete"`
	Failed   uint64 `json:"failed"`
}

// Add adds more to o.
func (o *Outcomes) Add(more Outcomes) {
	o.Complete += more.Complete
	o.Failed += more.Failed
}

// GateReport is a report that a node has received from an application gate, or a commit of such
// reports.
type GateReport struct {
	Received clock.Instant `json:"received"`
	// Metrics is what it adds to OutcomesMetric.
	Metrics Outcomes `json:"metrics"`
	// Availability is what it adds to the availability record.
	Availability Outcomes `json:"availability"`
	// CommittedUntil is the only field of a commit. The reports from before it are in the Raft log.
	CommittedUntil clock.Instant `json:"committed_until,omitempty"`
}
