// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/testutil/chaos/record"
	"github.com/hastate/hastate/internal/testutil/chaos/rig"
)

// countTime is how long a busy node may take to count a report that it has recorded.
const countTime = 100 * time.Millisecond

// accountsFor reports whether counted has no request twice, and lacks at most those at risk.
func accountsFor(counted, seen, atRisk record.Outcomes) bool {
	return counted.Complete <= seen.Complete && counted.Complete+atRisk.Complete >= seen.Complete &&
		counted.Failed <= seen.Failed && counted.Failed+atRisk.Failed >= seen.Failed
}

// scrape is the last scrape of a node's process. There is one before each round.
type scrape struct {
	counts record.Outcomes
	began  clock.Instant
}

// countsAtRisk are the requests whose counts were only in the memory of a node when it exited. The
// application gate keeps or resends all others.
type countsAtRisk struct {
	Metrics      record.Outcomes `json:"metrics"`
	Availability record.Outcomes `json:"availability"`
}

// addExit adds the reports that a process received after its last scrape, and after its last commit.
func (c *countsAtRisk) addExit(reports []record.GateReport, scraped clock.Instant) {
	var committed clock.Instant
	for _, report := range reports {
		committed = max(committed, report.CommittedUntil)
	}
	for _, report := range reports {
		counted := report.Received.Add(countTime)
		if counted >= scraped {
			c.Metrics.Add(report.Metrics)
		}
		if counted >= committed {
			c.Availability.Add(report.Availability)
		}
	}
}

// findCountsAtRisk reads the reports of all processes that have exited.
func (r *run) findCountsAtRisk() (atRisk countsAtRisk, err error) {
	paths, err := filepath.Glob(filepath.Join(r.dir, "records", "reports-*.jsonl"))
	if err != nil {
		return atRisk, err
	}
	for _, path := range paths {
		if slices.ContainsFunc(r.stage.members, func(h *rig.Host) bool { return h.ReportsFile() == path }) {
			continue
		}
		reports, err := record.Read[record.GateReport](path)
		if err != nil {
			return atRisk, err
		}
		atRisk.addExit(reports, r.scraped[path].began)
	}
	return atRisk, nil
}

// scrapeOutcomes sums record.OutcomesMetric over all processes that it has ever scraped.
func (r *run) scrapeOutcomes(ctx context.Context) (sum record.Outcomes) {
	if !r.o.appGate {
		return sum
	}
	if r.scraped == nil {
		r.scraped = map[string]scrape{}
	}
	for _, h := range r.stage.members {
		own := scrape{began: clock.Boot{}.Now()}
		all, err := r.stage.metrics(ctx, h)
		if err != nil {
			continue // its previous scrape stays
		}
		for series, value := range all {
			switch {
			case !strings.HasPrefix(series, record.OutcomesMetric+"{"):
			case strings.Contains(series, `outcome="served"`):
				own.counts.Complete += uint64(value)
			default:
				own.counts.Failed += uint64(value)
			}
		}
		r.scraped[h.ReportsFile()] = own
	}
	for _, own := range r.scraped {
		sum.Add(own.counts)
	}
	return sum
}
