// SPDX-License-Identifier: Apache-2.0

package api

import (
	"strings"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestQuorum_CountsHosts(t *testing.T) {
	for _, c := range []struct {
		voters   string
		canLose  uint32
		warnings int
	}{
		{"a:1 b:1 c:1", 1, 0},
		{"a:1 a:2 b:1 c:1", 0, 2},
		{"a:1 b:1 c:1 d:1", 1, 1},
		{"a:1 a:2 b:1 b:2 c:1", 1, 2},
		{"a:1 b:1 c:1 d:1 e:1", 2, 0},
		{"a:1 a:2 a:3", 1, 0}, // a trial on one machine
	} {
		members := []*pb.Member{{NodeId: "replica", Address: "a:9", Reachable: true}}
		for address := range strings.FieldsSeq(c.voters) {
			members = append(members, &pb.Member{
				NodeId: address, Address: address, Role: pb.MemberRole_MEMBER_ROLE_VOTER, Reachable: true,
			})
		}
		quorum := new(Services).quorumOf(members)
		warnings := append(sharedVoteWarnings(members), evenVoteWarnings(members)...)
		if quorum.GetCanLose() != c.canLose || len(warnings) != c.warnings {
			t.Errorf("%s: got %v and %q", c.voters, quorum, warnings)
		}
	}
}
