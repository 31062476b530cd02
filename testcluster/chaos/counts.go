// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/testcluster/chaos/record"
)

// lastReports is for how long a request's count is only in memory: at the application gate, and
// then at the member that it reports to.
const lastReports = 5 * time.Second

// outcomes counts requests by whether their client got the whole response.
type outcomes struct {
	Complete uint64 `json:"complete"`
	Failed   uint64 `json:"failed"`
}

// accountsFor reports whether o has no request twice, and lacks at most those at risk.
func (o outcomes) accountsFor(seen, atRisk outcomes) bool {
	return o.Complete <= seen.Complete && o.Complete+atRisk.Complete >= seen.Complete &&
		o.Failed <= seen.Failed && o.Failed+atRisk.Failed >= seen.Failed
}

// addAtRisk adds the streams whose counts a killed node may have taken with it.
func (o *outcomes) addAtRisk(streams []record.Stream, faults []record.Fault) {
	for _, s := range streams {
		endedAtAKill := slices.ContainsFunc(faults, func(f record.Fault) bool {
			return f.LostNodes > 0 && s.Return >= f.Began.Add(-lastReports) && s.Return <= f.Healed
		})
		switch {
		case endedAtAKill && s.Error == "":
			o.Complete++
		case endedAtAKill:
			o.Failed++
		}
	}
}

// scrapeOutcomes sums hastate_gate_outcomes_total over all processes that it has ever scraped.
func (r *run) scrapeOutcomes(ctx context.Context) (sum outcomes) {
	if !r.o.appGate {
		return sum
	}
	if r.scraped == nil {
		r.scraped = map[string]outcomes{}
	}
	for _, h := range r.stage.members {
		all, err := r.stage.metrics(ctx, h)
		if err != nil {
			continue // its previous scrape stays
		}
		var own outcomes
		for series, value := range all {
			switch {
			case !strings.HasPrefix(series, "hastate_gate_outcomes_total{"):
			case strings.Contains(series, `outcome="served"`):
				own.Complete += uint64(value)
			default:
				own.Failed += uint64(value)
			}
		}
		r.scraped[fmt.Sprint(h.NodeID(), " ", all["process_start_time_seconds"])] = own
	}
	for _, own := range r.scraped {
		sum.Complete += own.Complete
		sum.Failed += own.Failed
	}
	return sum
}
