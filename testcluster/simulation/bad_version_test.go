// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/retry"
	planner "github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// These are the defaults of "hactl apply".
const (
	bakeTime         = 30 * s
	maxErrorPermille = 50
)

// rollOutBadVersion gives one server a version that answers only 500, and takes that back.
func (r *run) rollOutBadVersion(server int, a access) {
	r.changeVersion(server, "m:v2", defect{kind: serverErrors, lasting: true}, a)
	if !a.rejectsVersion(server) {
		r.breaks(badVersionPasses, noJob, "at %s", serverName(server))
	}
	r.changeVersion(server, "m:v1", defect{}, a)
}

// changeVersion restarts a server with another version, once it has no requests.
func (r *run) changeVersion(server int, version string, wrong defect, a access) {
	e := r.engines[server]
	e.change(func() { e.draining = true })
	restore := a.withdraw(server)
	e.change(func() { e.version, e.defect = version, wrong })
	e.restart(r.engine.restart)
	e.change(func() { e.draining = false })
	restore()
}

// rejectsVersion stands for an operator who needs the whole bake time.
func (d *direct) rejectsVersion(int) bool { return retry.Sleep(d.run.ctx, bakeTime) == nil }

// rejectsVersion asks the real planner of rollouts during a server's bake time.
func (c *cluster) rejectsVersion(server int) bool {
	n := c.nodes[server]
	retry.PollFor(c.ctx, time.Minute, 100*ms, n.isReady)
	began := time.Now()
	index := uint64(began.Unix()) // newer than any epoch, so the count of errors starts now
	return retry.PollFor(c.ctx, bakeTime, s, func() bool {
		return planner.Next(n.rolloutView(index, time.Since(began))).Step == planner.GoBack
	})
}

// rolloutView is what a leader knows about the node while that bakes the new version.
func (n *node) rolloutView(index uint64, baked time.Duration) planner.View {
	record := get(n.cluster, &n.record)
	tally := get(n.cluster, &n.gate).Tally(group, index)
	plan := &pb.RolloutPlan{
		BakeMs:           uint64(bakeTime.Milliseconds()),
		MaxErrorPermille: maxErrorPermille,
		StepMs:           uint64(time.Hour.Milliseconds()),
		WholeMs:          uint64(time.Hour.Milliseconds()),
	}
	view := planner.View{
		Rollout: &pb.Rollout{
			Phase:  pb.RolloutPhase_ROLLOUT_PHASE_RUNNING,
			Target: &pb.ModelRef{Digest: "m:v2"},
			Plan:   plan,
			Instances: []*pb.RolloutInstance{
				{NodeId: n.name, State: pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED},
			},
		},
		Instances:      []election.Candidate{{NodeID: n.name, State: record.GetState(), ModelDigest: "m:v2"}},
		InStep:         baked,
		StandbyTraffic: map[string]planner.Traffic{n.name: {Requests: tally.Requests, Failed: tally.Failed}},
	}
	if condition.Of(record).AnswersWrongly() {
		view.Wrong = []string{n.name}
	}
	return view
}
