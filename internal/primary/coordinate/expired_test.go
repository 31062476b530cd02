// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"testing"

	"github.com/hastate/hastate/election"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestWhyExpired(t *testing.T) {
	all := []election.Candidate{
		{NodeID: "n1", State: pb.InstanceState_INSTANCE_STATE_READY},
		{NodeID: "n2", State: pb.InstanceState_INSTANCE_STATE_DOWN, Reason: "silent for 2s"},
		{NodeID: "n3", State: pb.InstanceState_INSTANCE_STATE_LOADING},
		{NodeID: "n5", State: pb.InstanceState_INSTANCE_STATE_READY, AilingSince: 1, Reason: "no answer"},
	}
	for holder, want := range map[string]string{
		"n1": ": node n1 responds, and its instance was ready when last seen",
		"n2": ": the instance of n2 is not ready: silent for 2s",
		"n3": ": the instance of n3 is not ready",
		"n4": ": node n4 does not respond",
		"n5": ": the instance of n5 was ready when last seen, and its node was releasing the lease: no answer",
	} {
		if got := whyExpired(holder, all); got != want {
			t.Errorf("of %s it says %q, want %q", holder, got, want)
		}
	}
}
