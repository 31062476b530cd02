// SPDX-License-Identifier: Apache-2.0

package api

import (
	"strings"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestSingleHostWarnings(t *testing.T) {
	st := &pb.StatusResponse{
		Members: []*pb.Member{
			{NodeId: "a1", Address: "a:1"},
			{NodeId: "a2", Address: "a:2"},
			{NodeId: "b1", Address: "b:1"},
		},
		Groups: []*pb.Group{{Name: "chat"}, {Name: "embed"}, {Name: "empty"}},
		Instances: []*pb.Instance{
			{Group: "chat", NodeId: "a1"},
			{Group: "chat", NodeId: "b1"},
			{Group: "embed", NodeId: "a1"},
			{Group: "embed", NodeId: "a2"},
		},
	}
	if got := singleHostWarnings(st); len(got) != 1 || !strings.HasPrefix(got[0], "group embed runs only on host a,") {
		t.Errorf("got %q", got)
	}
	st.Members[2].Address = "a:3"
	if got := singleHostWarnings(st); got != nil {
		t.Errorf("on one machine: %q", got)
	}
}

func TestLostHosts(t *testing.T) {
	there := surroundings{missedBy: map[string]string{}}
	// All of a is gone, b has a node left, c is a witness, and d has a known cause.
	for _, id := range []string{"a1", "a2", "b1", "b2", "c1", "d1", "d2"} {
		there.members, there.missedBy[id] = append(there.members, &pb.Member{
			NodeId:  id,
			Address: id[:1] + ":" + id[1:],
		}), "b1"
	}
	delete(there.missedBy, "b1")
	cause := func(id string) string { return map[string]string{"d2": "bad certificate"}[id] }
	lines, lost := lostHosts(there, []*pb.Instance{{NodeId: "a2"}, {NodeId: "b2"}}, cause)
	if len(lines) != 2 ||
		!strings.HasPrefix(lines[1].String(), "host c does not respond to b1:") ||
		!strings.HasPrefix(lines[0].String(), "host a, with 1 of the 2 model servers, does not respond to b1:") ||
		len(lost) != 3 ||
		!lost["a1"] ||
		!lost["a2"] {
		t.Errorf("got %q, %v", lines, lost)
	}
	if lines = slowMembers(there.members); len(lines) != 1 || !strings.Contains(lines[0].String(), "a1 and 6 others") {
		t.Errorf("slow members: %q", lines)
	}
}
