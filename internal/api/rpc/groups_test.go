// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"testing"

	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestTailorReply_HidesKeyNamesFromApplications(t *testing.T) {
	shared := &pb.GateTraffic{Outcomes: []*pb.OutcomeCount{{Key: "billing"}}}
	status := &pb.StatusResponse{Gates: []*pb.GateStatus{{Traffic: shared}}}
	caller := &Caller{who: auth.Principal{Role: auth.App}}
	caller.tailorReply(status)
	if len(status.GetGates()[0].GetTraffic().GetOutcomes()) > 0 || len(shared.GetOutcomes()) != 1 {
		t.Errorf("the application gets %v, and other callers %v", status, shared)
	}
}
