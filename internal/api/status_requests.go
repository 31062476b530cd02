// SPDX-License-Identifier: Apache-2.0

package api

import (
	"github.com/hastate/hastate/internal/gate/traffic"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// addUnservedRequests finds the groups and keys whose requests are mostly refused or abandoned. It
// adds the warnings to res, and returns the problems. res must have the traffic of all gates that
// respond.
func addUnservedRequests(res *pb.StatusResponse) []problem.Problem {
	var rows []*pb.OutcomeCount
	for _, gate := range res.GetGates() {
		rows = append(rows, gate.GetTraffic().GetOutcomes()...)
	}
	for _, gate := range res.GetAppGates() {
		rows = append(rows, gate.GetTraffic().GetOutcomes()...)
	}
	problems, warnings := traffic.Findings(rows)
	res.Warnings = append(res.Warnings, warnings...)
	return problems
}
