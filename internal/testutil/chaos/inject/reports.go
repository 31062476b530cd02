// SPDX-License-Identifier: Apache-2.0

package inject

import (
	"log/slog"
	"slices"

	"github.com/hastate/hastate/internal/api/appgate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/observe/availability"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/testutil/chaos/record"
)

// recordReports writes each report of an application gate to a file before the node counts it, and
// each commit after it has succeeded.
func recordReports(file *record.File[record.GateReport], log *slog.Logger) {
	write := func(report record.GateReport) {
		if err := file.Write(report); err != nil {
			log.Error("cannot record a gate's report", "error", err)
		}
	}
	availability.OnCommit = func(until clock.Instant) { write(record.GateReport{CommittedUntil: until}) }
	appgate.OnReport = func(req *peerpb.ReportAppGateRequest) {
		report := record.GateReport{Received: clock.Boot{}.Now()}
		for _, increase := range req.GetMetrics() {
			switch {
			case increase.GetName() != record.OutcomesMetric:
			case slices.Contains(increase.GetLabels(), "served"):
				report.Metrics.Complete += uint64(increase.GetSum())
			default:
				report.Metrics.Failed += uint64(increase.GetSum())
			}
		}
		for _, counts := range req.GetCounts() {
			report.Availability.Complete += counts.GetServed()
			report.Availability.Failed += counts.GetFailed() + counts.GetServerErrors()
		}
		write(report)
	}
}
