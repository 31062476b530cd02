// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Only the node beside a primary knows that it drains. Each node can be asked, and waits for none
// that is away.
func TestCluster_StatusDrains(t *testing.T) {
	asked, beside, away := newRig(t, "n1"), newRig(t, "n2"), newRig(t, "n3")
	asked.lock(func() {
		asked.members = []*pb.Member{
			{NodeId: "n1", Reachable: true},
			{NodeId: "n2", Reachable: true},
			{NodeId: "n3", LastContactMs: 60_000},
		}
		asked.conns = map[raft.ServerID]*grpc.ClientConn{"n2": beside.conn, "n3": away.conn}
		asked.draining = []*pb.Drain{{Group: "b", NodeId: "n1"}}
	})
	beside.lock(func() { beside.draining = []*pb.Drain{{Group: "a", NodeId: "n2", To: "n1", Requests: 3}} })
	away.lock(func() { away.draining = []*pb.Drain{{Group: "c", NodeId: "n3"}} })
	st, err := pb.NewClusterServiceClient(asked.conn).Status(t.Context(), &pb.StatusRequest{AskOthers: true})
	if err != nil {
		t.Fatal(err)
	}
	if d := st.GetDrains(); len(d) != 2 || d[0].GetRequests() != 3 || d[1].GetGroup() != "b" {
		t.Errorf("drains %v", d)
	}
	// Clients that look for a node ask while others hang: these are left alone then.
	own, err := pb.NewClusterServiceClient(asked.conn).Status(t.Context(), &pb.StatusRequest{})
	if err != nil || len(own.GetDrains()) != 1 {
		t.Errorf("without a question to others: %v, %v", own.GetDrains(), err)
	}
	// Groups say the same.
	asked.putGroup(&pb.Group{Name: "a", Phase: pb.GroupPhase_GROUP_PHASE_SERVING, Holder: "n2"}, nil)
	groups := pb.NewGroupServiceClient(asked.conn)
	one, err := groups.GetGroup(t.Context(), &pb.GetGroupRequest{Group: "a"})
	if err != nil || one.GetDrain().GetRequests() != 3 {
		t.Errorf("group %v, %v", one, err)
	}
	list, err := groups.ListGroups(t.Context(), &pb.ListGroupsRequest{})
	if err != nil || len(list.GetDrains()) != 2 {
		t.Errorf("groups %v, %v", list, err)
	}
}

// Only a node itself knows that its certificate ends, or that its disk hangs. Whichever node is
// asked tells of it, and of whom it could not ask.
func TestCluster_StatusProblemsOfOthers(t *testing.T) {
	says := func(line string) func(*Config) {
		return func(c *Config) { c.Problems = reporting(line) }
	}
	asked, beside := newRig(t, "n1", says("the disk hangs")), newRig(t, "n2", says("the certificate ends"))
	asked.lock(func() {
		asked.members = []*pb.Member{
			{NodeId: "n1", Reachable: true},
			{NodeId: "n2", Reachable: true},
			{NodeId: "n3", Address: "h:3", Reachable: true},
			{NodeId: "n4", Address: "h:4"},
		}
		asked.conns = map[raft.ServerID]*grpc.ClientConn{"n2": beside.conn}
	})
	for _, all := range []bool{true, false} {
		st, err := pb.NewClusterServiceClient(asked.conn).Status(t.Context(), &pb.StatusRequest{AskOthers: all})
		if err != nil {
			t.Fatal(err)
		}
		problems := strings.Join(st.GetProblems(), "\n")
		for text, want := range map[string]bool{
			"n1: the disk hangs": true, "n2: the certificate ends": all, "health query to member n3 timed out": all,
			"member n4 at h:4 does not respond": true, "health query to member n4": false,
		} {
			if strings.Contains(problems, text) != want {
				t.Errorf("with all nodes %v, %q %v:\n%s", all, text, want, problems)
			}
		}
	}
}

// When there is no leader all nodes miss it, and one line says so.
func TestCluster_StatusNoLeaderOnce(t *testing.T) {
	asked, beside := newRig(t, "n1"), newRig(t, "n2")
	for _, r := range []*rig{asked, beside} {
		r.lock(func() { r.rstate, r.leader = raft.Candidate, "" })
	}
	asked.lock(func() {
		asked.members = []*pb.Member{{NodeId: "n1", Reachable: true}, {NodeId: "n2", Reachable: true}}
		asked.conns = map[raft.ServerID]*grpc.ClientConn{"n2": beside.conn}
	})
	st, err := pb.NewClusterServiceClient(asked.conn).Status(t.Context(), &pb.StatusRequest{AskOthers: true})
	lines := st.GetProblems()
	if err != nil || len(lines) != 1 || !strings.Contains(lines[0], "no leader is known to n1") {
		t.Errorf("problems %q, %v", lines, err)
	}
}

// A node that was removed sees all others: that a majority must be up would send people the wrong
// way.
func TestCluster_StatusRemoved(t *testing.T) {
	r := newRig(t, "n1", func(c *Config) { c.Problems = reporting("it was removed") })
	for answers, want := range map[bool]string{
		true:  "no leader is known to n1",
		false: "no leader is known to n1: check that a quorum",
	} {
		r.lock(func() {
			r.rstate, r.leader = raft.Candidate, ""
			r.members = []*pb.Member{{NodeId: "n1", Reachable: true}, {NodeId: "n2", Reachable: answers}}
		})
		st, err := pb.NewClusterServiceClient(r.conn).Status(t.Context(), &pb.StatusRequest{})
		lines := st.GetProblems()
		if err != nil ||
			!strings.HasPrefix(lines[len(lines)-1], want) ||
			answers && lines[len(lines)-1] != want ||
			lines[0] != "n1: it was removed" {
			t.Errorf("n2 answers %v: problems %q, %v", answers, lines, err)
		}
	}
}

// What was cancelled is in no log: the nodes beside the primaries remember it.
func TestGroup_HistoryCancelled(t *testing.T) {
	asked, beside := newRig(t, "n1"), newRig(t, "n2")
	serving(asked)
	asked.lock(func() {
		asked.members = []*pb.Member{{NodeId: "n1", Reachable: true}, {NodeId: "n2", Reachable: true}}
		asked.conns = map[raft.ServerID]*grpc.ClientConn{"n2": beside.conn}
		asked.cancelled = []*pb.Transition{{Group: "default", Epoch: 7, EndedUnixMs: 50}, {Group: "other", Epoch: 8}}
	})
	beside.lock(func() {
		beside.cancelled = []*pb.Transition{
			{Group: "default", Epoch: 7, EndedUnixMs: 60},
			{Group: "default", Epoch: 40, EndedUnixMs: 10},
		}
	})
	for level, want := range map[pb.ReadLevel]string{
		pb.ReadLevel_READ_LEVEL_LINEARIZABLE: "[40/10 7/60 7/50]",
		pb.ReadLevel_READ_LEVEL_LOCAL:        "[7/50]",
	} {
		h, err := pb.NewGroupServiceClient(asked.conn).History(t.Context(), &pb.HistoryRequest{Level: level})
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, c := range h.GetCancelled() {
			got = append(got, fmt.Sprintf("%d/%d", c.GetEpoch(), c.GetEndedUnixMs()))
		}
		if fmt.Sprint(got) != want {
			t.Errorf("%v: %v, want %s", level, got, want)
		}
	}
}

func TestCluster_StatusHasAWarningOnce(t *testing.T) {
	const warning = "the model server of group chat on n3 gets no requests"
	asked := newRig(t, "n1")
	beside := newRig(t, "n2")
	beside.lock(func() { beside.warnings = []string{warning} })
	asked.lock(func() {
		asked.warnings = []string{warning}
		asked.members = []*pb.Member{{NodeId: "n1", Reachable: true}, {NodeId: "n2", Reachable: true}}
		asked.conns = map[raft.ServerID]*grpc.ClientConn{"n2": beside.conn}
	})
	st, err := pb.NewClusterServiceClient(asked.conn).Status(t.Context(), &pb.StatusRequest{AskOthers: true})
	if err != nil || strings.Count(strings.Join(st.GetWarnings(), "\n"), warning) != 1 {
		t.Errorf("got %q, %v", st.GetWarnings(), err)
	}
}
