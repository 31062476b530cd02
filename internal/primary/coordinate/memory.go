// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"slices"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// busyTime is how long an instance that was getting a model is taken to do so still when its node
// does not answer: its host may be busy with that. Later the host is lost.
const busyTime = 15 * time.Second

// memory is what a leader has seen of a group since it began to carry out its rollout.
type memory struct {
	busy map[string]heard
	// up is when the instance of a node was up last.
	up map[string]clock.Instant
	// served is when somebody served last.
	served clock.Instant
	// last is the node that the newest step was about, refused are those that did not take over on
	// a way back.
	last    string
	refused []string
	// baseline is the previous version's traffic when both versions last had some.
	baseline rollout.Traffic
}

func newMemory(now clock.Instant) *memory {
	return &memory{busy: map[string]heard{}, up: map[string]clock.Instant{}, served: now}
}

// stepped notes a step, done or not. A switchover may have taken long, and if nobody serves after
// it a failover has only begun.
func (m *memory) stepped(r *pb.Rollout, d rollout.Decision, err error, now clock.Instant) {
	m.last = d.Node
	if d.Step != rollout.Switch {
		return
	}
	m.served = now
	if err != nil && r.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK && !slices.Contains(m.refused, d.Node) {
		m.refused = append(m.refused, d.Node)
	}
}

// heard is the last answer of a node whose instance was not ready.
type heard struct {
	candidate election.Candidate
	at        clock.Instant
}

// complete adds to the answers of a canvass what nodes that have not answered have said last, if
// their instances were not ready.
func (m *memory) complete(answers map[string]election.Candidate, now clock.Instant) {
	for id, cand := range answers {
		delete(m.busy, id)
		if cand.State != pb.InstanceState_INSTANCE_STATE_READY {
			m.busy[id] = heard{cand, now}
		}
	}
	for id, h := range m.busy {
		if now.Sub(h.at) > busyTime {
			delete(m.busy, id)
		} else {
			answers[id] = h.candidate
		}
	}
}

// died are the nodes whose instance was up and is down, while they went on running. With a host, or
// a node, that is stopped or started anew its instance goes down, too, which says nothing about the
// model.
func (m *memory) died(answers map[string]election.Candidate, now clock.Instant) []string {
	var out []string
	for id, cand := range answers {
		up, was := m.up[id]
		switch cand.State {
		case pb.InstanceState_INSTANCE_STATE_UNSPECIFIED: // the node has just begun to look
		case pb.InstanceState_INSTANCE_STATE_DOWN:
			if was && cand.RunsSince < up && !cand.Unwilling { // nor is it stopping
				out = append(out, id)
			}
		default:
			m.up[id] = now
		}
	}
	return out
}
