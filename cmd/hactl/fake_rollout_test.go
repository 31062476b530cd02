// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const oldDigest = "sha256:0000000000000000000000000000000000000000000000000000000000000006"

// StartRollout begins one that comes one instance further whenever it is looked at. In a
// group named bad the second instance fails.
func (n *fakeNode) StartRollout(_ context.Context, req *pb.StartRolloutRequest) (*pb.StartRolloutResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if err := n.trouble(req.GetGroup()); err != nil {
		return nil, err
	}
	if req.GetGroup() == "pinned" && !req.GetPlan().GetAllowSessionMove() {
		return nil, hastate.ToStatus(fmt.Errorf("%w: 3 sessions are pinned to another model", hastate.ErrPrecondition))
	}
	n.rollout = &pb.Rollout{
		Group:         req.GetGroup(),
		Number:        5,
		Target:        req.GetTarget(),
		Previous:      &pb.ModelRef{Name: "llama", Version: "v6", Digest: oldDigest},
		Plan:          req.GetPlan(),
		Phase:         pb.RolloutPhase_ROLLOUT_PHASE_RUNNING,
		StartedUnixMs: time.Date(2026, 3, 1, 2, 0, 0, 0, time.UTC).UnixMilli(),
	}
	return &pb.StartRolloutResponse{Header: n.header(), Rollout: proto.CloneOf(n.rollout)}, nil
}

func (n *fakeNode) GetRollout(_ context.Context, req *pb.GetRolloutRequest) (*pb.GetRolloutResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	res := &pb.GetRolloutResponse{Header: n.header()}
	if n.rollout.GetGroup() == req.GetGroup() {
		n.looks++
		switch {
		case n.looks == 3 && req.GetGroup() == "bad":
			n.rollout.Phase, n.rollout.Reason = pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK, "n2: the canary failed"
		case n.looks == 4 && req.GetGroup() == "bad":
			n.rollout.Phase = pb.RolloutPhase_ROLLOUT_PHASE_ROLLED_BACK
		case n.looks == 3:
			n.rollout.Phase = pb.RolloutPhase_ROLLOUT_PHASE_DONE
		}
		if n.rollout.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_RUNNING {
			res.WaitsFor = "n2 has to wait: n3 is down"
		}
		if n.looks == 2 {
			res.BakeLeftMs = n.rollout.GetPlan().GetBakeMs()
		}
		res.Rollout = proto.CloneOf(n.rollout)
	}
	for i, id := range []string{"n1", "n2"} {
		m := &pb.InstanceModel{
			NodeId:   id,
			Desired:  n.rollout.GetTarget(),
			Observed: &pb.ModelRef{Name: "llama", Version: "v6", Digest: oldDigest},
			State:    pb.InstanceState_INSTANCE_STATE_READY,
			Primary:  i == 0,
		}
		if n.looks > i+1 {
			m.Observed, m.Step = n.rollout.GetTarget(), pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED
		}
		res.Instances = append(res.Instances, m)
	}
	return res, n.trouble(req.GetGroup())
}

func (n *fakeNode) SteerRollout(_ context.Context, req *pb.SteerRolloutRequest) (*pb.SteerRolloutResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.rollout == nil {
		return nil, n.trouble("missing")
	}
	n.rollout.Paused = req.GetOrder() == pb.RolloutOrder_ROLLOUT_ORDER_PAUSE
	n.rollout.Reason, n.rollout.PauseReason = req.GetReason(), ""
	if n.rollout.GetPaused() {
		n.rollout.Reason, n.rollout.PauseReason = "", req.GetReason()
	}
	return &pb.SteerRolloutResponse{Header: n.header(), Rollout: proto.CloneOf(n.rollout)}, nil
}

func (n *fakeNode) RetireModel(_ context.Context, req *pb.RetireModelRequest) (*pb.RetireModelResponse, error) {
	if req.GetVersion() == "v7" {
		return nil, hastate.ToStatus(fmt.Errorf("%w: version v7 is used by the alias champion",
			hastate.ErrPrecondition))
	}
	return &pb.RetireModelResponse{Header: n.header()}, nil
}
