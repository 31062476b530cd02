// SPDX-License-Identifier: Apache-2.0

package httpapi

import (
	"context"
	"net/http"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// markVacant reports a primary whose lease has run out as vacant. gRPC keeps the recorded phase,
// because its clients take a vacancy for the end of an epoch, and would ignore a lease that is
// renewed after all.
func markVacant(_ context.Context, _ http.ResponseWriter, response proto.Message) error {
	var primaries []*pb.Primary
	if r, ok := response.(interface{ GetPrimaries() []*pb.Primary }); ok {
		primaries = append(primaries, r.GetPrimaries()...)
	}
	if r, ok := response.(interface{ GetPrimary() *pb.Primary }); ok && r.GetPrimary() != nil {
		primaries = append(primaries, r.GetPrimary())
	}
	var groups []*pb.Group
	switch r := response.(type) {
	case interface{ GetGroups() []*pb.Group }:
		groups = r.GetGroups()
	case interface{ GetGroup() *pb.Group }:
		groups = append(groups, r.GetGroup())
	}
	vacant := map[string]bool{}
	for _, p := range primaries {
		if p.GetNodeId() == "" {
			p.Phase = pb.GroupPhase_GROUP_PHASE_VACANT
			vacant[p.GetGroup()] = true
		}
	}
	for _, g := range groups {
		if g != nil && vacant[g.GetName()] {
			g.Phase = pb.GroupPhase_GROUP_PHASE_VACANT
		}
	}
	return nil
}
