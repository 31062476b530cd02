// SPDX-License-Identifier: Apache-2.0

package reach

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Leadership goes only to a node that loses nobody and wins one that is wanted.
func TestReachesMore(t *testing.T) {
	// reaches has for each of n1, n2 and so on whether it is reached.
	reaches := func(all ...bool) []*pb.Member {
		var members []*pb.Member
		for i, reached := range all {
			members = append(members, &pb.Member{NodeId: "n" + string(rune('1'+i)), Reachable: reached})
		}
		return members
	}
	const yes, no = true, false
	for _, c := range []struct {
		name        string
		here, there []*pb.Member
		wanted      []string
		want        bool
	}{
		{"one link is cut", reaches(yes, no, yes), reaches(yes, yes, yes), []string{"n2", "n3"}, true},
		{"the new leader looks back", reaches(yes, yes, yes), reaches(yes, no, yes), []string{"n2", "n3"}, false},
		{"the host is dead", reaches(yes, no, yes), reaches(yes, no, yes), []string{"n2"}, false},
		{"nobody wants that node", reaches(yes, no, yes), reaches(yes, yes, yes), []string{"n3"}, false},
		{"all answer", reaches(yes, yes, yes), reaches(yes, yes, yes), []string{"n2"}, false},
		{"the voter does not say", reaches(yes, no, yes), nil, []string{"n2"}, false},
		{"it does not know a member", reaches(yes, no, yes, yes), reaches(yes, yes, yes), []string{"n2"}, false},
		{
			"it misses another that the leader reaches",
			reaches(yes, no, yes, yes),
			reaches(yes, yes, yes, no),
			[]string{"n2"},
			false,
		},
		{
			"both miss one more",
			reaches(yes, no, yes, yes, no),
			reaches(yes, yes, yes, yes, no),
			[]string{"n2", "n5"},
			true,
		},
	} {
		if got := reachesMore(c.wanted, c.here, c.there); got != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}
