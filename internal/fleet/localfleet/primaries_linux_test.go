// SPDX-License-Identifier: Apache-2.0

package localfleet

import (
	"slices"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestWithoutPrimary(t *testing.T) {
	status := &pb.StatusResponse{Primaries: []*pb.Primary{
		{Group: "serving", NodeId: "a", Phase: pb.GroupPhase_GROUP_PHASE_SERVING},
		{Group: "promoting", NodeId: "a", Phase: pb.GroupPhase_GROUP_PHASE_GRANTED},
		{Group: "expired", Phase: pb.GroupPhase_GROUP_PHASE_SERVING},
	}}
	got := withoutPrimary(status, []string{"serving", "promoting", "expired", "unknown"})
	if !slices.Equal(got, []string{"promoting", "expired", "unknown"}) {
		t.Errorf("these have no primary: %q", got)
	}
}
