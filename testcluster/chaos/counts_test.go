// SPDX-License-Identifier: Apache-2.0

package main

import (
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/testutil/chaos/record"
)

func TestAccountsFor(t *testing.T) {
	seen := record.Outcomes{Complete: 100, Failed: 5}
	atRisk := record.Outcomes{Complete: 10}
	for counted, want := range map[record.Outcomes]bool{
		{Complete: 100, Failed: 5}: true,
		{Complete: 90, Failed: 5}:  true,
		{Complete: 89, Failed: 5}:  false,
		{Complete: 101, Failed: 5}: false,
		{Complete: 100, Failed: 4}: false,
		{Complete: 99, Failed: 6}:  false,
	} {
		if got := accountsFor(counted, seen, atRisk); got != want {
			t.Errorf("%+v: got %v", counted, got)
		}
	}
}

func TestCountsAtRisk(t *testing.T) {
	second := func(n int) clock.Instant { return clock.Instant(0).Add(time.Duration(n) * time.Second) }
	for name, test := range map[string]struct {
		scraped      int
		committed    int
		metrics      uint64
		availability uint64
	}{
		"all reports are safe":           {6, 6, 0, 0},
		"a report came after the scrape": {4, 6, 1, 0},
		"a report came after the commit": {6, 4, 0, 1},
		"neither scraped nor committed":  {0, 0, 3, 3},
	} {
		one := record.Outcomes{Complete: 1}
		reports := []record.GateReport{{CommittedUntil: second(test.committed)}}
		for _, at := range []int{1, 3, 5} {
			reports = append(reports, record.GateReport{Received: second(at), Metrics: one, Availability: one})
		}
		var got countsAtRisk
		got.addExit(reports, second(test.scraped))
		if got.Metrics.Complete != test.metrics || got.Availability.Complete != test.availability {
			t.Errorf("%s: got %+v", name, got)
		}
	}
}
