// SPDX-License-Identifier: Apache-2.0

package describe

import (
	"fmt"
	"strings"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// RolloutProgress shows how far a rollout is: how many instances have what it is about now, and
// what each does.
func RolloutProgress(resp *pb.GetRolloutResponse) string {
	const barWidth = 20
	r := resp.GetRollout()
	goal := r.GetTarget()
	phase := RolloutPhase(r)
	switch r.GetPhase() {
	case pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK, pb.RolloutPhase_ROLLOUT_PHASE_ROLLED_BACK:
		goal = r.GetPrevious()
		phase += " to"
	case pb.RolloutPhase_ROLLOUT_PHASE_FAILED:
		goal = r.GetPrevious()
	}
	have := 0
	var parts []string
	for _, i := range resp.GetInstances() {
		text := i.GetNodeId()
		if model := Model(i.GetObserved()); model != "" { // it has none while it starts
			text += " " + model
		}
		if i.GetPrimary() {
			text += " primary"
		}
		if i.GetObserved().GetDigest() == goal.GetDigest() && i.GetState() == pb.InstanceState_INSTANCE_STATE_READY {
			have++
		} else if i.GetStep() != pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_WAITING ||
			i.GetState() != pb.InstanceState_INSTANCE_STATE_READY {
			if step := RolloutStep(i, false); step != "" {
				text += " " + step
			}
			text += " (" + Enum("INSTANCE_STATE_", i.GetState()) + ")"
		}
		parts = append(parts, text)
	}
	all := max(len(resp.GetInstances()), 1)
	full := barWidth * have / all
	return fmt.Sprintf("[%s%s] %d/%d %s %s: %s",
		strings.Repeat("#", full), strings.Repeat(".", barWidth-full), have, all,
		phase, Model(goal), strings.Join(parts, ", "))
}
