// SPDX-License-Identifier: Apache-2.0

package api

import (
	"testing"

	"github.com/hastate/hastate/internal/primary/spare"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestFailoverProblems_AskForNoInstanceWhileASpareStandsIn(t *testing.T) {
	instances := []*pb.Instance{
		{NodeId: "regular"},
		{NodeId: "spare", SpareState: spare.Serving},
	}
	for primary, want := range map[string]int{"regular": 1, "spare": 0} {
		problems := failoverProblems(&pb.StatusResponse{}, &pb.Group{Holder: primary}, instances, &pb.Standbys{})
		if len(problems) != want {
			t.Errorf("with the primary %s: %q, want %d problems", primary, problems, want)
		}
	}
}
