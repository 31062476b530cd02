// SPDX-License-Identifier: Apache-2.0

package describe

import (
	"fmt"
	"strings"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Rollout returns the phase of a rollout with its bake time, and the reason with what it waits for.
func Rollout(resp *pb.GetRolloutResponse) (phase, reason string) {
	phase = RolloutPhase(resp.GetRollout())
	if ms := resp.GetBakeLeftMs(); ms > 0 {
		phase += " (" + Bake(ms) + ")"
	}
	return phase, join(RolloutReason(resp.GetRollout()), resp.GetWaitsFor())
}

// RolloutSummary says what a rollout in progress does, and how far it is.
func RolloutSummary(r *pb.Rollout) string {
	passed := 0
	for _, in := range r.GetInstances() {
		if in.GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED {
			passed++
		}
	}
	return fmt.Sprintf("rollout of %s to %s: %s, %d of %s done",
		r.GetGroup(), Model(r.GetTarget()), RolloutPhase(r), passed, Count(len(r.GetInstances()), "server"))
}

// RolloutReason says why a rollout is rolled back or ended as it did, and why it is paused.
func RolloutReason(r *pb.Rollout) string {
	if r.GetPauseReason() == "" {
		return r.GetReason()
	}
	return join(r.GetReason(), "paused: "+r.GetPauseReason())
}

// RolloutPhase returns the phase of a rollout, and whether it is paused.
func RolloutPhase(r *pb.Rollout) string {
	text := strings.ReplaceAll(Enum("ROLLOUT_PHASE_", r.GetPhase()), "_", " ")
	if r.GetPaused() {
		text += " (paused)"
	}
	return text
}

// RolloutStep says how far a rollout is with one instance.
func RolloutStep(i *pb.InstanceModel, bakes bool) string {
	switch step := i.GetStep(); {
	case step == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_UNSPECIFIED:
		return ""
	case step == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED && bakes:
		return "baking"
	default:
		return Enum("ROLLOUT_INSTANCE_STATE_", step)
	}
}

// Bake says how much bake time is left.
func Bake(ms uint64) string {
	return fmt.Sprintf("bakes for another %v", max(time.Second, WholeSeconds(ms)))
}
