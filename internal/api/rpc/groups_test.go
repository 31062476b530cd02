// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"testing"

	"google.golang.org/protobuf/proto"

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

func TestTailorReply_HidesProblemsAndCrashesFromApplications(t *testing.T) {
	status := &pb.StatusResponse{
		Headline:           &pb.Headline{Text: "Clients of billing are not served"},
		SilentAppGates:     []*pb.AppGateStatus{{Name: "billing"}},
		Rollouts:           []*pb.Rollout{{Group: "billing"}},
		ProblemSinceUnixMs: map[string]int64{`most requests with key "billing" were refused`: 1},
		Uptimes:            []*pb.ServerUptime{{LastEvent: &pb.ServerEvent{Reason: "ValueError: a prompt"}}},
	}
	caller := &Caller{who: auth.Principal{Role: auth.App}}
	caller.tailorReply(status)
	if proto.Size(status) > 0 {
		t.Errorf("the application gets %v", status)
	}
}
