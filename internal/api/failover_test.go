// SPDX-License-Identifier: Apache-2.0

package api

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// membersLike returns members n1, n2, ...: V is a voter, v an unreachable voter, R a replica.
func membersLike(pattern string) []*pb.Member {
	var all []*pb.Member
	for i, kind := range pattern {
		m := &pb.Member{
			NodeId:    "n" + string(rune('1'+i)),
			Role:      pb.MemberRole_MEMBER_ROLE_VOTER,
			Reachable: kind != 'v',
		}
		if kind == 'R' {
			m.Role = pb.MemberRole_MEMBER_ROLE_REPLICA
		}
		all = append(all, m)
	}
	return all
}

func TestStatus_Quorum(t *testing.T) {
	for _, tc := range []struct {
		members               string
		canLose               uint32
		lost, needsMoreVoters bool
	}{
		{members: "VVV", canLose: 1},
		{members: "VVv"},
		{members: "Vvv", lost: true},
		{members: "VVVV", canLose: 1},
		{members: "VVVVV", canLose: 2},
		{members: "VVVVv", canLose: 1},
		{members: "VVvvRR", lost: true},
		{members: "VVR", needsMoreVoters: true},
		{members: "RVR", needsMoreVoters: true},
	} {
		r := newRig(t, "n1")
		serving(r) // n2 is the primary
		r.lock(func() {
			r.members, r.rstate, r.leader = membersLike(tc.members), raft.Candidate, ""
			r.instances = []*pb.Instance{{Group: "default", NodeId: "n1", State: pb.InstanceState_INSTANCE_STATE_READY}}
		})
		r.clock.Advance(10 * time.Second) // its lease expires
		st, err := pb.NewClusterServiceClient(r.conn).Status(t.Context(), &pb.StatusRequest{})
		if err != nil {
			t.Fatal(err)
		}
		all := strings.Join(st.GetProblems(), "\n")
		if st.GetQuorum().GetCanLose() != tc.canLose || strings.Contains(all, "check that a quorum") != tc.lost ||
			strings.Contains(all, "cannot fail over if node n2 is lost") != tc.needsMoreVoters {
			t.Errorf("%s: %v\n%s", tc.members, st.GetQuorum(), all)
		}
	}
}

// Each refusal of the election's rule becomes a problem.
func TestStandbys_Causes(t *testing.T) {
	const ready = pb.InstanceState_INSTANCE_STATE_READY
	g := &pb.Group{
		Name:         "chat",
		Holder:       "n1",
		DesiredModel: &pb.ModelRef{Digest: "new"},
		Policy:       &pb.GroupPolicy{MaxLag: 10},
	}
	instances := []*pb.Instance{{NodeId: "n1", State: ready}, {NodeId: "n2", State: ready}}
	s := &Services{cfg: Config{State: newRig(t, "n1").world, Membership: memberSide{}}}
	for cause, change := range map[string]func(*peerpb.CanvassResponse){
		"":                              func(*peerpb.CanvassResponse) {},
		`the instance has model "old"`:  func(r *peerpb.CanvassResponse) { r.ModelDigest = "old" },
		"the node is 11 entries behind": func(r *peerpb.CanvassResponse) { r.AppliedIndex = 89 },
		"the instance is tagged":        func(r *peerpb.CanvassResponse) { r.Tags = &pb.InstanceTags{NoFailover: true} },
		"it backs off": func(r *peerpb.CanvassResponse) {
			r.Unwilling, r.UnwillingReason = true, "it backs off"
		},
	} {
		r := &peerpb.CanvassResponse{Present: true, State: ready, ModelDigest: "new", AppliedIndex: 100}
		change(r)
		standbys := s.standbys(g, instances, canvasses{"n2": {"chat": r}}, 100)
		problems := failoverProblems(&pb.StatusResponse{LeaderId: "n1"}, g, instances, standbys)
		all := strings.Join(problem.Lines(problems), "\n")
		if cause == "" && (standbys.GetEligible() != 1 || all != "") ||
			cause != "" &&
				(standbys.GetEligible() != 0 || !strings.Contains(all, "standby n2 cannot take over: "+cause)) {
			t.Errorf("%q: %v\n%s", cause, standbys, all)
		}
	}
}
