// SPDX-License-Identifier: Apache-2.0

package main

import (
	"testing"
	"time"
)

func TestParseSince(t *testing.T) {
	now := time.Date(2026, 2, 1, 0, 0, 0, 0, time.UTC)
	for _, text := range []string{
		"24h", " 1d", "-1d", "2026-01-31", "2026-01-31 00:00:00", "2026-01-31T01:00:00+01:00",
	} {
		if got, err := parseSince(text, now); err != nil || got != now.Add(-day).UnixMilli() {
			t.Errorf("%q: %v, %v", text, time.UnixMilli(got).UTC(), err)
		}
	}
	if _, err := parseSince("yesterday", now); exitCode(err) != exitUsage {
		t.Errorf("yesterday: %v", err)
	}
}
