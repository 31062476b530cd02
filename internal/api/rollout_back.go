// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func goesBack(r *pb.Rollout) bool { return r.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK }

// wayBack completes the command that takes r back, or ends its way back, and refuses what would do
// harm. r may be nil.
//
// In the log ABORT of a rollout that goes back gives that up, and all standbys load the previous
// version at once. Somebody who aborts twice does not want that. So an abort is a ROLL_BACK there,
// which the log refuses the second time, however close the two are. If the rollout is done at that
// moment it is taken back, too.
func (x *modelServer) wayBack(ctx context.Context, r *pb.Rollout, steer *pb.SteerRollout, allowSessionMove bool) error {
	phase := r.GetPhase()
	switch steer.GetOrder() {
	case pb.RolloutOrder_ROLLOUT_ORDER_ABORT:
		steer.Reason = cmp.Or(steer.GetReason(), "aborted")
		if phase == pb.RolloutPhase_ROLLOUT_PHASE_RUNNING {
			steer.Order = pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK
		}
	case pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK:
		steer.Reason = cmp.Or(steer.GetReason(), "rolled back")
		// One that is under way is taken back whatever it costs: what it brings may be bad.
		if phase == pb.RolloutPhase_ROLLOUT_PHASE_DONE && !allowSessionMove {
			return x.nonePinned(ctx, steer.GetGroup(), r.GetPrevious())
		}
	case pb.RolloutOrder_ROLLOUT_ORDER_GIVE_UP:
		steer.Order = pb.RolloutOrder_ROLLOUT_ORDER_ABORT
		steer.Reason = cmp.Or(steer.GetReason(), "given up")
		if !goesBack(r) {
			return fmt.Errorf(
				"%w: no rollout of group %q is being rolled back: start a rollback with 'hactl rollout abort'",
				hastate.ErrPrecondition, steer.GetGroup(),
			)
		}
		return x.standbyLeft(ctx, r)
	}
	return nil
}

// standbyLeft refuses to give up a way back if all standbys that are ready would load the previous
// version then.
func (x *modelServer) standbyLeft(ctx context.Context, r *pb.Rollout) error {
	g, _ := x.s.cfg.State.Group(r.GetGroup())
	members, _ := x.s.members(ctx)
	var would []string
	for _, i := range x.s.instances(r.GetGroup(), members) {
		switch {
		case i.GetNodeId() == g.GetHolder() || i.GetState() != pb.InstanceState_INSTANCE_STATE_READY:
		case i.GetModel().GetDigest() == r.GetPrevious().GetDigest():
			return nil
		default:
			would = append(would, i.GetNodeId())
		}
	}
	if len(would) == 0 {
		return nil
	}
	return fmt.Errorf("%w: no standby is ready with %s yet, and without the rollout %s would load it immediately: "+
		"wait until a standby has it, see 'hactl rollout status %s'",
		hastate.ErrPrecondition, nameOf(r.GetPrevious()), strings.Join(would, " and "), r.GetGroup())
}
