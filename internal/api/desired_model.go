// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state/modelref"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// leavesEligible refuses a desired model that none of a group's ready servers has.
func (x *groupServer) leavesEligible(group string, want *pb.ModelRef) error {
	g, _ := x.s.cfg.State.Group(group)
	if want == nil || modelref.Same(g.GetDesiredModel(), want) {
		return nil
	}

	var other *pb.Instance
	for _, i := range x.s.cfg.State.Instances(group) {
		has := i.GetModel()
		if has == nil {
			continue
		}
		if modelref.Same(has, want) {
			return nil
		}
		if i.GetState() == pb.InstanceState_INSTANCE_STATE_READY && condition.Of(i) != condition.OnDemand {
			other = i
		}
	}
	if other == nil {
		return nil
	}
	return fmt.Errorf("%w: no server of group %q has %s (the one at %s has %s), so none could take over: "+
		"use 'hactl rollout start %[2]s %[3]s', or add --force",
		hastate.ErrPrecondition, group, nameOf(want), other.GetNodeId(), nameOf(other.GetModel()))
}
