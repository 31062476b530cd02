// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// rollingBack is a group on its way back whose standbys have the previous version, and whose
// switchovers are not done.
type rollingBack struct {
	still
	asked chan string
}

func (s *rollingBack) History(string, int) []*pb.Transition { return nil }

func (s *rollingBack) Instances(string) []*pb.Instance {
	return []*pb.Instance{{Group: "g", NodeId: "n1"}, {Group: "g", NodeId: "n2"}, {Group: "g", NodeId: "n3"}}
}

func (s *rollingBack) Canvass(
	_ context.Context,
	node string,
	_ *peerpb.CanvassRequest,
) (*peerpb.CanvassResponse, error) {
	digest := s.rollout.GetPrevious().GetDigest()
	if node == s.group.GetHolder() {
		digest = s.rollout.GetTarget().GetDigest()
	}
	return &peerpb.CanvassResponse{
		Present:     true,
		State:       pb.InstanceState_INSTANCE_STATE_READY,
		ModelDigest: digest,
	}, nil
}

func (s *rollingBack) Propose(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	select {
	case s.asked <- cmd.GetAdvanceRollout().GetNodeId():
		return &pb.Result{Code: pb.ResultCode_RESULT_CODE_OK}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// A standby that does not take over, although nothing was taken from the primary for it, does not
// keep the next from that. They take turns.
func TestRollOut_AnotherTakesOver(t *testing.T) {
	older, newer := &pb.ModelRef{Digest: "sha256:1"}, &pb.ModelRef{Digest: "sha256:2"}
	s := &rollingBack{
		asked: make(chan string),
		t:     t,
		group: &pb.Group{
			Name:         "g",
			Epoch:        9,
			Holder:       "n1",
			Phase:        pb.GroupPhase_GROUP_PHASE_SERVING,
			DesiredModel: newer,
		},
		rollout: &pb.Rollout{
			Group:      "g",
			Phase:      pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK,
			PhaseIndex: 1,
			StepIndex:  1,
			Target:     newer,
			Previous:   older,
			Plan:       &pb.RolloutPlan{StepMs: 60_000, WholeMs: 60_000},
		},
	}
	c, err := New(Config{ // it does not run: each switchover is refused
		NodeID:      "n1",
		Term:        1,
		Nominations: new(atomic.Uint32),
		State:       s,
		Proposer:    s,
		Peers:       s,
		StoredAt:    func(uint64) clock.Instant { return clock.Boot{}.Now().Add(-10 * time.Second) },
		Profile:     election.Lan,
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		c.rollOut(ctx, "g")
	}()
	asked := []string{<-s.asked, <-s.asked, <-s.asked, <-s.asked}
	cancel()
	<-ended
	if !slices.Equal(asked, []string{"n2", "n3", "n2", "n3"}) {
		t.Errorf("%q were to take over", asked)
	}
}
