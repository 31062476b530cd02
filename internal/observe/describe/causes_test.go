// SPDX-License-Identifier: Apache-2.0

package describe

import (
	"slices"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestCauses(t *testing.T) {
	const (
		lostHost  = "host b, with 1 of the 2 model servers, does not respond to a"
		crashes   = "a-1: its model server of group chat has crashed 3 times in the last hour"
		notReady  = "group chat: the instance of a-1 is not ready (down)"
		noStandby = "group chat: no standby could take over: bring up another instance"
		noPrimary = "group chat has no primary"
	)
	st := &pb.StatusResponse{
		Groups:    []*pb.Group{{Name: "chat"}},
		Members:   []*pb.Member{{NodeId: "a-1", Address: "a:1", Reachable: true}, {NodeId: "b-1", Address: "b:1"}},
		Instances: []*pb.Instance{{Group: "chat", NodeId: "a-1"}, {Group: "chat", NodeId: "b-1"}},
	}
	for _, c := range []struct{ causes, effects []string }{
		{[]string{lostHost}, []string{noStandby}},
		{[]string{crashes}, []string{notReady, noStandby}},
		{[]string{lostHost, noPrimary, notReady}, nil},
		{[]string{noStandby}, nil},
	} {
		st.Problems = slices.Concat(c.causes, c.effects)
		if got := Causes(st); !slices.Equal(got, c.causes) {
			t.Errorf("got %q, want %q", got, c.causes)
		}
	}
}
