// SPDX-License-Identifier: Apache-2.0

package api

import (
	"github.com/hastate/hastate/internal/primary/traffic"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// addUnservedRequests names the groups and keys whose requests are mostly refused or abandoned. res
// must have the traffic of all gates that respond.
func addUnservedRequests(res *pb.StatusResponse) {
	var rows []*pb.OutcomeCount
	for _, gate := range res.GetGates() {
		rows = append(rows, gate.GetTraffic().GetOutcomes()...)
	}
	for _, gate := range res.GetAppGates() {
		rows = append(rows, gate.GetTraffic().GetOutcomes()...)
	}
	problems, warnings := traffic.Findings(rows)
	res.Problems = append(res.Problems, problems...)
	res.Warnings = append(res.Warnings, warnings...)
}
