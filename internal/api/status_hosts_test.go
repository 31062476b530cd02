// SPDX-License-Identifier: Apache-2.0

package api

import (
	"strings"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestSingleHostWarnings(t *testing.T) {
	st := &pb.StatusResponse{
		Members:   []*pb.Member{{NodeId: "a1", Address: "a:1"}, {NodeId: "a2", Address: "a:2"}, {NodeId: "b1", Address: "b:1"}},
		Groups:    []*pb.Group{{Name: "chat"}, {Name: "embed"}, {Name: "empty"}},
		Instances: []*pb.Instance{{Group: "chat", NodeId: "a1"}, {Group: "chat", NodeId: "b1"}, {Group: "embed", NodeId: "a1"}, {Group: "embed", NodeId: "a2"}},
	}
	if got := singleHostWarnings(st); len(got) != 1 || !strings.HasPrefix(got[0], "group embed runs only on host a,") {
		t.Errorf("got %q", got)
	}
	st.Members[2].Address = "a:3"
	if got := singleHostWarnings(st); got != nil {
		t.Errorf("on one machine: %q", got)
	}
}
