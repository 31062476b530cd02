// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// still is a state that does not change, and takes nothing.
type still struct {
	State
	Peers
	t       *testing.T
	group   *pb.Group
	rollout *pb.Rollout
}

func (s still) Group(string) (*pb.Group, bool)     { return s.group, true }
func (s still) Rollout(string) (*pb.Rollout, bool) { return s.rollout, true }

func (s still) Propose(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
	s.t.Errorf("it proposes %v", cmd)
	return nil, errors.New("not now")
}

// rolling is a state in which a group has moved, and takes one step of a rollout.
type rolling struct {
	still
	history []*pb.Transition
	step    pb.RolloutStep
}

func (m *rolling) History(string, int) []*pb.Transition { return m.history }
func (m *rolling) Instances(string) []*pb.Instance      { return []*pb.Instance{{Group: "g", NodeId: "n2"}} }

func (m *rolling) Propose(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
	m.step = cmd.GetAdvanceRollout().GetStep()
	return &pb.Result{Code: pb.ResultCode_RESULT_CODE_OK}, nil
}

// A rollout whose switchover was not done goes back only if the target was tried and failed,
// whatever else has moved the group meanwhile.
func TestAdvance_SwitchoverNotDone(t *testing.T) {
	const failed = pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED
	target := &pb.ModelRef{Name: "m", Version: "2", Digest: "sha256:2"}
	for _, test := range []struct {
		name    string
		busy    *order
		history []*pb.Transition
		step    pb.RolloutStep
	}{
		{name: "another switchover is under way", busy: &order{what: "switchover", group: "g"}},
		{name: "the primary was lost, another took over", history: []*pb.Transition{{To: "n3", Epoch: 9}}},
		{name: "another failed", history: []*pb.Transition{{To: "n3", Epoch: 9, Outcome: failed}}},
		{
			name:    "the target failed long ago",
			history: []*pb.Transition{{To: "n3", Epoch: 9}, {To: "n2", Epoch: 5, Outcome: failed}},
		},
		{
			name:    "the target failed",
			history: []*pb.Transition{{To: "n1", Epoch: 9}, {To: "n2", Epoch: 8, Outcome: failed}},
			step:    rollout.GoBack,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := &rolling{
				history: test.history,
				t:       t,
				group: &pb.Group{
					Name:         "g",
					Epoch:        9,
					LastHolder:   "n3",
					Phase:        pb.GroupPhase_GROUP_PHASE_VACANT,
					DesiredModel: target,
				},
				rollout: &pb.Rollout{Group: "g", Phase: pb.RolloutPhase_ROLLOUT_PHASE_RUNNING, Target: target},
			}
			c, err := New(Config{
				NodeID: "n1", Term: 1, Nominations: new(atomic.Uint32), State: s, Proposer: s, Peers: s,
				StoredAt: func(uint64) clock.Instant { return 0 }, Profile: election.Lan,
			})
			if err != nil {
				t.Fatal(err)
			}
			c.ctx = t.Context()
			c.standing("g").order = test.busy
			before := &pb.Group{
				Name:         "g",
				Epoch:        7,
				Holder:       "n1",
				Phase:        pb.GroupPhase_GROUP_PHASE_SERVING,
				DesiredModel: target,
			}
			err = c.advance(t.Context(), rollout.View{
				Rollout: s.rollout,
				Group:   before,
			}, rollout.Decision{Step: rollout.Switch, Node: "n2"})
			if !errors.Is(err, hastate.ErrPrecondition) || s.step != test.step {
				t.Errorf("%v, then %v", err, s.step)
			}
			c.wg.Wait()
		})
	}
}

// The history says who has wanted a rollout to go forth or back, and a way back is no relief of a
// primary that slept.
func TestRolloutMove(t *testing.T) {
	const running, back = pb.RolloutPhase_ROLLOUT_PHASE_RUNNING, pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK
	c := &Coordinator{
		cfg: Config{NodeID: "n1", StoredAt: func(index uint64) clock.Instant { return clock.Instant(index) }},
	}
	for _, r := range []struct {
		phase        pb.RolloutPhase
		why          string
		reason, from string
	}{
		{running, "", "operator: rollout to m:2", "operator"},
		{back, "n2 failed 11 of 1000 requests", "rollout to m:2 rolled back: n2 failed 11 of 1000 requests", "n1"},
		{back, "operator: aborted", "operator: rollout to m:2 rolled back: aborted", "operator"},
		{back, "operator", "operator: rollout to m:2 rolled back", "operator"},
	} {
		m := c.rolloutMove(&pb.Rollout{Phase: r.phase, Reason: r.why, Target: &pb.ModelRef{Name: "m", Version: "2"}},
			"n3")
		if (m != move{to: "n3", reason: r.reason, by: r.from}) {
			t.Errorf("%v because of %q: %+v", r.phase, r.why, m)
		}
		c.cfg.State = moved{
			t: &pb.Transition{
				Kind:       pb.TransitionKind_TRANSITION_KIND_SWITCHOVER,
				Reason:     m.reason,
				DetectedBy: m.by,
				Epoch:      7,
			},
		}
		if at := c.lastRelief("g"); at != 0 {
			t.Errorf("%q is taken for a relief", m.reason)
		}
	}
}

// moved has one transition.
type moved struct {
	State
	t *pb.Transition
}

func (m moved) History(string, int) []*pb.Transition { return []*pb.Transition{m.t} }
