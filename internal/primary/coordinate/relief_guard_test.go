// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// asleep is a group whose primary sleeps, and what is known of it besides.
type asleep struct {
	still
	history []*pb.Transition
	// primary and others are how often they were asked how they stand.
	primary, others *atomic.Int32
}

func (a asleep) Applied() (index, term uint64)              { return 1, 1 }
func (a asleep) History(string, int) []*pb.Transition       { return a.history }
func (a asleep) Rollout(string) (r *pb.Rollout, found bool) { return a.rollout, a.rollout != nil }

func (a asleep) Instances(string) []*pb.Instance {
	return []*pb.Instance{{Group: "g", NodeId: "n1"}, {Group: "g", NodeId: "n2"}}
}

// Canvass answers for a primary that may load its model with the next request.
func (a asleep) Canvass(_ context.Context, node string, _ *peerpb.CanvassRequest) (*peerpb.CanvassResponse, error) {
	if node != "n1" {
		a.others.Add(1)
		return nil, errors.New("it is down")
	}
	a.primary.Add(1)
	return &peerpb.CanvassResponse{Present: true, State: pb.InstanceState_INSTANCE_STATE_LIVE}, nil
}

// A primary that sleeps is not replaced while something else decides about the group, nor soon
// after another was, whoever led then. While it may serve, which can be for days, the others are
// not asked: a failover would wait for one that is down.
func TestRelieve_Not(t *testing.T) {
	const epoch = 9
	moved := func(by string, kind pb.TransitionKind) []*pb.Transition {
		lost := &pb.Transition{Kind: pb.TransitionKind_TRANSITION_KIND_FAILOVER, Epoch: epoch, DetectedBy: "n2"}
		return []*pb.Transition{lost, {Kind: kind, Epoch: epoch - 1, DetectedBy: by}}
	}
	const planned, failover = pb.TransitionKind_TRANSITION_KIND_SWITCHOVER, pb.TransitionKind_TRANSITION_KIND_FAILOVER
	for name, c := range map[string]struct {
		rollout *pb.Rollout
		history []*pb.Transition
		// ago is when the entries of the history were stored.
		ago  time.Duration
		want bool
	}{
		"nothing else":        {want: true},
		"a rollout is active": {rollout: &pb.Rollout{Phase: pb.RolloutPhase_ROLLOUT_PHASE_RUNNING}},
		"a rollout has ended": {
			rollout: &pb.Rollout{Phase: pb.RolloutPhase_ROLLOUT_PHASE_DONE},
			want:    true,
		},
		"another leader has replaced one": {
			history: moved("n3", planned),
			ago:     election.ReliefPause - time.Second,
		},
		"another leader has replaced one, once": {history: moved("n3", planned), ago: election.ReliefPause, want: true},
		"an operator has moved it":              {history: moved(byOperator, planned), want: true},
		"an older node wrote of an operator":    {history: moved("", planned), want: true},
		"it was lost":                           {history: moved("n3", failover), want: true},
	} {
		t.Run(name, func(t *testing.T) {
			g := &pb.Group{Name: "g", Epoch: epoch, Holder: "n1", Phase: pb.GroupPhase_GROUP_PHASE_SERVING}
			s := asleep{
				t: t, group: g, rollout: c.rollout,
				history: c.history,
				primary: new(atomic.Int32),
				others:  new(atomic.Int32),
			}
			now := &clock.Fake{}
			now.Advance(time.Hour)
			l, err := New(Config{
				NodeID: "n1", Term: 1, Nominations: new(atomic.Uint32), State: s, Proposer: s, Peers: s, Clock: now,
				StoredAt: func(uint64) clock.Instant { return now.Now().Add(-c.ago) }, Profile: election.Lan,
			})
			if err != nil {
				t.Fatal(err)
			}
			l.ctx = t.Context()
			l.relieve(g, sleeper{epoch: epoch, since: now.Now().Add(-election.ReliefAfter)})
			l.wg.Wait()
			if asked := s.primary.Load() > 0; asked != c.want || s.others.Load() > 0 {
				t.Errorf("the primary is asked: %v, others: %d times", asked, s.others.Load())
			}
		})
	}
}
