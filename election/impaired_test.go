// SPDX-License-Identifier: Apache-2.0

package election

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestRank_ImpairedIsTheLastResort(t *testing.T) {
	all := []Candidate{
		{NodeID: "a", State: pb.InstanceState_INSTANCE_STATE_READY, Impaired: "unreachable"},
		{NodeID: "b", State: pb.InstanceState_INSTANCE_STATE_WARM},
	}
	if _, refused := Rank(all, Preference{}); len(refused) != 1 || refused[0] != (Refusal{"a", "unreachable"}) {
		t.Errorf("refused %v", refused)
	}
	if ranked, _ := Rank(all, Preference{LastResort: true}); len(ranked) != 2 || ranked[1].NodeID != "a" {
		t.Errorf("ranked %v", ranked)
	}
}
