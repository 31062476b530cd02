// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/election"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Which of the two models of a rollout a primary may have, and which one is preferred.
func TestRank_Rollout(t *testing.T) {
	const (
		running = pb.RolloutPhase_ROLLOUT_PHASE_RUNNING
		back    = pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK
		failed  = pb.RolloutPhase_ROLLOUT_PHASE_FAILED
		undone  = pb.RolloutPhase_ROLLOUT_PHASE_ROLLED_BACK
	)
	for _, c := range []struct {
		name  string
		phase pb.RolloutPhase
		wants string
		ranks []string
	}{
		{"before the switchover", running, "old", []string{"old", "new"}},
		{"after the switchover", running, "new", []string{"new", "old"}},
		{"on the way back, before the switchover", back, "new", []string{"old", "new"}},
		{"on the way back, after the switchover", back, "old", []string{"old", "new"}},
		{"given up", failed, "old", []string{"old", "new"}},
		{"given up, and given another model since", failed, "third", nil},
		{"taken back", undone, "old", []string{"old"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := &pb.Group{Name: "g", DesiredModel: &pb.ModelRef{Digest: c.wants}}
			s := ranked{still{t: t, rollout: &pb.Rollout{
				Group: "g", Phase: c.phase, Target: &pb.ModelRef{Digest: "new"}, Previous: &pb.ModelRef{Digest: "old"},
			}}}
			coordinator := &Coordinator{cfg: Config{State: s}}
			got, refusals := coordinator.rank(g, []election.Candidate{
				{NodeID: "new", State: pb.InstanceState_INSTANCE_STATE_READY, ModelDigest: "new"},
				{NodeID: "old", State: pb.InstanceState_INSTANCE_STATE_READY, ModelDigest: "old"},
			}, choice{})
			var nodes []string
			for _, cand := range got {
				nodes = append(nodes, cand.NodeID)
			}
			if !slices.Equal(nodes, c.ranks) {
				t.Errorf("%q, want %q; refused: %v", nodes, c.ranks, refusals)
			}
		})
	}
}

// ranked is a state in which candidates can be ranked.
type ranked struct{ still }

func (ranked) Applied() (index, term uint64) { return 0, 0 }

// Whom the group was to be taken from comes last, also for a leader that was not asked.
func TestMovedAwayFrom(t *testing.T) {
	for _, c := range []struct {
		g    *pb.Group
		want string
	}{
		{&pb.Group{Holder: "n1", Revoked: true}, "n1"},
		{&pb.Group{LastHolder: "n1", ReleaseReason: "operator: failover"}, "n1"},
		{&pb.Group{LastHolder: "n1", ReleaseReason: "rollout to m:2" + election.NoHandover}, "n1"},
		{&pb.Group{LastHolder: "n1", ReleaseReason: "the instance is down"}, ""},
		{&pb.Group{Holder: "n1"}, ""},
	} {
		if got := movedAwayFrom(c.g); got != c.want {
			t.Errorf("%v: %q, want %q", c.g, got, c.want)
		}
	}
}

// A server that has failed and is back at once does not get its group again while another can have
// it. One whose node was stopped, or had no majority in time, does.
func TestRank_WhoHasFailed(t *testing.T) {
	const vacant, serving = pb.GroupPhase_GROUP_PHASE_VACANT, pb.GroupPhase_GROUP_PHASE_SERVING
	coordinator := &Coordinator{cfg: Config{State: ranked{still{t: t}}}}
	candidates := []election.Candidate{
		{NodeID: "n1", State: pb.InstanceState_INSTANCE_STATE_READY},
		{NodeID: "n2", State: pb.InstanceState_INSTANCE_STATE_READY},
	}
	for _, c := range []struct {
		phase  pb.GroupPhase
		reason string
		want   string
	}{
		{vacant, "the instance is down", "n2"},
		{vacant, election.ReasonStopping, "n1"},
		{vacant, election.ReasonEnded, "n1"},
		{vacant, election.ReasonNotRenewed, "n1"},
		{serving, "", "n1"}, // its lease has run out
	} {
		got, _ := coordinator.rank(
			&pb.Group{Name: "g", Phase: c.phase, LastHolder: "n1", ReleaseReason: c.reason},
			candidates,
			choice{},
		)
		if got[0].NodeID != c.want {
			t.Errorf("%v, %q: %s, want %s", c.phase, c.reason, got[0].NodeID, c.want)
		}
	}
}

// Whom a group was to be taken from comes after the others, but nobody waits for a model to be
// loaded while it can serve.
func TestRank_Last(t *testing.T) {
	const ready, warm = pb.InstanceState_INSTANCE_STATE_READY, pb.InstanceState_INSTANCE_STATE_WARM
	coordinator := &Coordinator{cfg: Config{State: ranked{still{t: t}}}}
	for _, c := range []struct {
		name       string
		last       election.Candidate
		n2, n3, n4 pb.InstanceState
		want       string
	}{
		{"all are ready", election.Candidate{State: ready}, ready, ready, ready, "n2 n3 n4 n1"},
		{"some are ready", election.Candidate{State: ready}, warm, ready, warm, "n3 n1 n2 n4"},
		{"only the last is ready", election.Candidate{State: ready}, warm, warm, warm, "n1 n2 n3 n4"},
		{"none is ready", election.Candidate{State: warm}, warm, warm, warm, "n2 n3 n4 n1"},
		{"it has just failed", election.Candidate{State: ready, Unwilling: true}, warm, ready, warm, "n3 n2 n4 n1"},
	} {
		c.last.NodeID = "n1"
		got, _ := coordinator.rank(&pb.Group{Name: "g"}, []election.Candidate{
			c.last, {NodeID: "n2", State: c.n2}, {NodeID: "n3", State: c.n3}, {NodeID: "n4", State: c.n4},
		}, choice{last: "n1", force: true})
		var nodes []string
		for _, cand := range got {
			nodes = append(nodes, cand.NodeID)
		}
		if s := strings.Join(nodes, " "); s != c.want {
			t.Errorf("%s: %q, want %q", c.name, s, c.want)
		}
	}
}
