// SPDX-License-Identifier: Apache-2.0

package recovery

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// report is the answer of a member of the voters n1 to n5 and the replica r1. Its address is its
// ID.
func report(id string, term, index uint64, changes ...func(*pb.InspectResponse)) answer {
	r := &pb.InspectResponse{
		Node:         &pb.Survivor{NodeId: id, Address: id, LastTerm: term, LastIndex: index},
		ClusterId:    "c",
		BootId:       id,
		Term:         term,
		FeatureLevel: 2,
	}
	for _, m := range []string{"n1", "n2", "n3", "n4", "n5", "r1"} {
		r.Members = append(r.Members, &pb.InspectResponse_Member{NodeId: m, Address: m, Voter: m != "r1"})
	}
	for _, change := range changes {
		change(r)
	}
	return answer{InspectResponse: r, address: id}
}

func generation(current, recovered uint64) func(*pb.InspectResponse) {
	return func(r *pb.InspectResponse) { r.Generation, r.Recovered = current, recovered }
}

func TestMakePlan(t *testing.T) {
	type r = pb.InspectResponse
	n1, n2 := func() answer { return report("n1", 2, 10) }, func() answer { return report("n2", 2, 10) }
	for _, c := range []struct {
		name    string
		answers []answer
		// want is the survivors in order, then the voters; or a part of the refusal.
		want string
	}{
		{"term before index", []answer{report("n1", 2, 90), report("n2", 3, 10)}, "[n2 n1] [n2 n1]"},
		{"index", []answer{n1(), report("n2", 2, 11)}, "[n2 n1] [n2 n1]"},
		{
			"a dead tail of a higher term",
			[]answer{report("n1", 3, 10), report("n2", 2, 12, func(r *r) { r.Node.CommitIndex = 11 })},
			"[n2 n1] [n2 n1]",
		},
		{"a replica stays one", []answer{n1(), n2(), report("r1", 2, 9)}, "[n1 n2 r1] [n1 n2]"},
		{"only a replica", []answer{report("r1", 2, 9)}, "[r1] [r1]"},
		{"no member", []answer{n1(), report("x", 1, 5)}, "[n1] [n1]"},
		{
			"another cluster",
			[]answer{n1(), n2(), report("n3", 9, 99, func(r *r) { r.ClusterId = "d" })},
			"[n1 n2] [n1 n2]",
		},
		{"a former member", []answer{report("n1", 50, 10, generation(50, 50)), report("n2", 70, 99)}, "[n1] [n1]"},
		{
			"removed nodes alone",
			[]answer{
				report("n1", 2, 1, generation(0, 50)), report("n2", 2, 1, generation(0, 50)),
				report("n3", 2, 1, generation(0, 50)),
			},
			"[n1 n2 n3] [n1 n2 n3]",
		},
		{
			"a quorum with a pending node",
			[]answer{n1(), n2(), report("n3", 2, 10, generation(50, 0))},
			"[n1 n2 n3] [n1 n2 n3]",
		},
		{"a quorum", []answer{n1(), n2(), report("n3", 1, 1)}, "a quorum is reachable (3 of 5 voters)"},
		{
			"a leader",
			[]answer{n1(), report("r1", 2, 9, func(r *r) { r.LeaderId = "n5" })},
			"r1 still hears from leader n5",
		},
		{"level 1", []answer{report("n1", 2, 10, func(r *r) { r.FeatureLevel = 1 })}, "requires feature level 2"},
		{
			"an old release",
			[]answer{n1(), {address: "n2", err: status.Error(codes.Unimplemented, "")}},
			"n2 is running but cannot take part",
		},
		{
			"an expired certificate",
			[]answer{n1(), {address: "n2", err: status.Error(codes.Unavailable, "x509: certificate has expired")}},
			"n2 is running",
		},
		{
			"it rejects this node",
			[]answer{n1(), {address: "n2", err: status.Error(codes.Unavailable, "remote error: tls: bad certificate")}},
			"n2 is running",
		},
		{
			"connected, but slow",
			[]answer{n1(), {address: "n2", err: status.Error(codes.DeadlineExceeded, ""), connected: true}},
			"n2 is running",
		},
		{"no handshake", []answer{n1(), {address: "n2", err: status.Error(codes.DeadlineExceeded, "")}}, "[n1] [n1]"},
		{
			"one ID twice",
			[]answer{n1(), report("n1", 2, 10, func(r *r) { r.BootId = "other" })},
			"two nodes have the ID n1",
		},
		{"a conflict", []answer{report("n1", 2, 10, func(r *r) { r.Conflict = "suspended" })}, "n1 is suspended"},
		{"nobody", []answer{{address: "n1", err: status.Error(codes.Unavailable, "")}}, "no node responds"},
	} {
		p := makePlan("c", c.answers)
		var order []string
		for _, s := range p.GetSurvivors() {
			order = append(order, s.GetNodeId())
		}
		got := p.GetRefusal()
		if got == "" {
			got = fmt.Sprint(order, p.GetVoters())
			if len(order)+len(p.GetLost()) != 6 ||
				slices.ContainsFunc(p.GetLost(), func(m *pb.LostMember) bool {
					return slices.Contains(order, m.GetNodeId())
				}) {
				t.Errorf("%s: the survivors are %v and the lost %v", c.name, order, p.GetLost())
			}
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestChooseVoters_OneOnEachHost(t *testing.T) {
	// A survivor's letter is its host, and a capital is a voter. The newest comes first.
	for survivors, want := range map[string]string{
		"a1 A2":                   "[A2]",
		"b1 A1":                   "[b1 A1]",
		"A1 A2 B1":                "[A1 B1]",
		"a1 a2 b1 b2 c1 d1 e1 f1": "[a1 b1 c1 d1 e1]",
	} {
		p := &plan{RecoveryPlan: &pb.RecoveryPlan{Lost: []*pb.LostMember{{NodeId: "z1", Address: "z:1"}}}}
		for id := range strings.FieldsSeq(survivors) {
			host := strings.ToLower(id[:1])
			p.Survivors = append(
				p.Survivors,
				&pb.Survivor{NodeId: id, Address: host + ":" + id[1:], Voter: host != id[:1]},
			)
		}
		p.chooseVoters()
		if got := fmt.Sprint(p.GetVoters()); got != want {
			t.Errorf("%s: the voters are %s, want %s", survivors, got, want)
		}
	}
}
