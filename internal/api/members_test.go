// SPDX-License-Identifier: Apache-2.0

package api

import (
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The leader misses a node long before the others do: whoever is asked says so.
func TestCluster_MissedByTheLeader(t *testing.T) {
	leader, asked := newRig(t, "n1"), newRig(t, "n2")
	serving(asked)
	asked.follow(leader, "n1")
	asked.lock(func() {
		asked.members = []*pb.Member{
			{NodeId: "n1", Reachable: true},
			{NodeId: "n2", Reachable: true},
			{NodeId: "n3", Reachable: true, LastContactMs: 900},
		}
		asked.instances = []*pb.Instance{{Group: "default", NodeId: "n3", State: pb.InstanceState_INSTANCE_STATE_READY}}
	})
	leader.lock(func() {
		leader.members = []*pb.Member{
			{NodeId: "n1", Reachable: true},
			{NodeId: "n2"},
			{NodeId: "n3", LastContactMs: 700},
		}
	})
	st, err := pb.NewClusterServiceClient(asked.conn).Status(t.Context(), &pb.StatusRequest{AskOthers: true})
	if err != nil {
		t.Fatal(err)
	}
	m := st.GetMembers()[2]
	if m.GetReachable() ||
		m.GetLastContactMs() != 700 ||
		!st.GetMembers()[1].GetReachable() ||
		!asked.members[2].GetReachable() {
		t.Errorf("members %v", st.GetMembers())
	}
	all := strings.Join(st.GetProblems(), "\n")
	if !strings.Contains(all, "n3 at  does not respond to n1:") || strings.Contains(all, "n2 at") {
		t.Errorf("problems:\n%s", all)
	}
	one, err := pb.NewGroupServiceClient(asked.conn).GetGroup(t.Context(), &pb.GetGroupRequest{})
	if err != nil || one.GetInstances()[0].GetState() != pb.InstanceState_INSTANCE_STATE_DOWN {
		t.Errorf("group %v, %v", one, err)
	}
}

// A node whose storage has failed is unreachable for Raft, but can still say why.
func TestCluster_AsksAnUnreachableMemberThatIsInContact(t *testing.T) {
	other, asked := newRig(t, "n3"), newRig(t, "n1")
	asked.lock(func() { asked.conns["n3"] = other.conn })
	for contactMillis, want := range map[uint64]bool{0: true, 1: true, 60_000: false} {
		members := []*pb.Member{{NodeId: "n3", LastContactMs: contactMillis}}
		_, responses, _ := asked.services.drains(t.Context(), members, &peerpb.DrainsRequest{})
		if got := responses["n3"] != nil; got != want {
			t.Errorf("%d ms after the last contact: asked %v, want %v", contactMillis, got, want)
		}
	}
}

// With lagging DNS another node responds at the leader's address, and may miss the leader.
func TestCluster_LeaderDoesNotMissItself(t *testing.T) {
	other, asked := newRig(t, "n3"), newRig(t, "n2")
	asked.follow(other, "n1")
	asked.lock(func() { asked.members = membersLike("VVV") })
	other.lock(func() { other.members = membersLike("vVV") })
	if _, missedBy := asked.services.members(t.Context()); len(missedBy) > 0 {
		t.Errorf("missed by %v", missedBy)
	}
}
