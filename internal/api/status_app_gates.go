// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/api/appgate"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// addAppGates lists each application gate that reports.
func (s *Services) addAppGates(res *pb.StatusResponse, there surroundings) {
	all := s.cfg.AppGates()
	for _, response := range there.responses {
		all = append(all, response.GetAppGates()...)
	}
	res.AppGates = latestReports(all)
	for _, gate := range res.GetAppGates() {
		if err := feature.CheckVersion("the application gate at "+gate.GetAddress(), gate.GetVersion()); err != nil {
			res.Warnings = append(res.Warnings, err.Error())
		}
	}
}

// latestReports returns each gate's latest report, sorted by name. A gate may have reported to
// several nodes.
func latestReports(all []*pb.AppGateStatus) []*pb.AppGateStatus {
	identity := func(a, b *pb.AppGateStatus) int {
		return cmp.Or(
			cmp.Compare(a.GetName(), b.GetName()),
			cmp.Compare(a.GetCertificateId(), b.GetCertificateId()),
			cmp.Compare(a.GetId(), b.GetId()),
		)
	}
	slices.SortFunc(all, func(a, b *pb.AppGateStatus) int {
		return cmp.Or(identity(a, b), cmp.Compare(a.GetReportedAgoMs(), b.GetReportedAgoMs()))
	})
	return slices.CompactFunc(all, func(a, b *pb.AppGateStatus) bool { return identity(a, b) == 0 })
}

// addSilentAppGates lists the gates that have fallen silent under traffic, and returns their problems.
// An idle one gets a warning. res must have the gates that report.
func (s *Services) addSilentAppGates(res *pb.StatusResponse, there surroundings) (problems []problem.Problem) {
	former := s.cfg.FormerAppGates()
	for _, response := range there.responses {
		former = append(former, response.GetFormerAppGates()...)
	}

	for _, gate := range silentGates(res.GetAppGates(), former) {
		// It may be on a laptop that sleeps.
		if !hadRequests(gate) {
			const format = "the application gate %s at %s was idle, and stopped reporting without a shutdown"
			res.Warnings = append(res.Warnings, fmt.Sprintf(format, gate.GetName(), gate.GetAddress()))
			continue
		}

		res.SilentAppGates = append(res.SilentAppGates, gate)
		p := problem.New(problem.GateSilent, problem.Subject{Item: gate.GetName()},
			"the application gate %s at %s had requests, and stopped reporting without a shutdown",
			gate.GetName(), gate.GetAddress()).
			Fix("check that it runs and reaches the nodes, or restart it")
		p.Since = time.Now().Add(-time.Duration(gate.GetReportedAgoMs()) * time.Millisecond)
		problems = append(problems, p)
	}
	return problems
}

// silentGates returns those of the former gates that have not shut down, and have not been started
// again.
func silentGates(reporting, former []*pb.AppGateStatus) (silent []*pb.AppGateStatus) {
	for _, gate := range former {
		isSame := func(other *pb.AppGateStatus) bool { return other.GetId() == gate.GetId() }
		isLater := func(other *pb.AppGateStatus) bool { return isSame(other) && other.GetUptimeMs() > gate.GetUptimeMs() }
		moved := slices.ContainsFunc(reporting, isSame) || slices.ContainsFunc(former, isLater)

		// A gate that has the same name, but ran beside this one, is no replacement.
		replaces := func(other *pb.AppGateStatus) bool {
			return !isSame(other) && other.GetName() == gate.GetName() && appgate.StartedAfter(other, gate)
		}
		restarted := slices.ContainsFunc(reporting, replaces) || slices.ContainsFunc(former, replaces)

		if !gate.GetLeft() && !moved && !restarted {
			silent = append(silent, gate)
		}
	}
	return latestReports(silent)
}

// hadRequests reports whether a gate had requests in the minute of its last report.
func hadRequests(gate *pb.AppGateStatus) bool {
	traffic := gate.GetTraffic()
	return gate.GetRunning() > 0 || len(traffic.GetOutcomes()) > 0 || traffic.GetRequests().GetServed() > 0
}
