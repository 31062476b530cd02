// SPDX-License-Identifier: Apache-2.0

package api

import (
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// statusOfThree is the status at n1 of three voters with ready instances. n2 is the primary; no
// peer responds.
func statusOfThree(t *testing.T, leader raft.ServerID, change func(*Config)) (st *pb.StatusResponse, problems string) {
	t.Helper()
	r := newRig(t, "n1", change)
	serving(r)
	r.lock(func() {
		r.members, r.rstate, r.leader, r.instances = membersLike("VVV"), raft.Follower, leader, nil
		for _, m := range r.members {
			r.instances = append(r.instances, &pb.Instance{
				Group:  "default",
				NodeId: m.GetNodeId(),
				State:  pb.InstanceState_INSTANCE_STATE_READY,
			})
		}
	})
	st, err := pb.NewClusterServiceClient(r.conn).Status(t.Context(), &pb.StatusRequest{AskOthers: true})
	if err != nil {
		t.Fatal(err)
	}
	return st, strings.Join(st.GetProblems(), "\n")
}

func TestStatus_NoLeaderNoEligibleStandby(t *testing.T) {
	st, problems := statusOfThree(t, "", func(*Config) {})
	s := st.GetStandbys()[0]
	if s.GetEligible() != 0 || len(s.GetEligibleNodes()) != 0 || len(s.GetIneligible()) != 2 ||
		strings.Count(problems, "take over") != 1 || !strings.Contains(problems, "while no leader is known") {
		t.Errorf("%v\n%s", s, problems)
	}
}

func TestStatus_SuspendedVoter(t *testing.T) {
	st, _ := statusOfThree(t, "", func(c *Config) { c.Suspended = func() bool { return true } })
	if q := st.GetQuorum(); q.GetVoters() != 3 || q.GetReachable() != 2 || q.GetCanLose() != 0 {
		t.Error(q)
	}
}

func TestStatus_SilenceCause(t *testing.T) {
	st, problems := statusOfThree(t, "n2", func(c *Config) {
		c.SilenceCause = func(id string) string { return map[string]string{"n3": "bad certificate"}[id] }
	})
	if !strings.Contains(problems, "does not respond to n1: bad certificate") ||
		st.GetQuorum().GetReachable() != 2 ||
		st.GetStandbys()[0].GetEligible() != 1 {
		t.Errorf("%v, %v\n%s", st.GetQuorum(), st.GetStandbys(), problems)
	}
}
