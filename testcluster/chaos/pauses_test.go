// SPDX-License-Identifier: Apache-2.0

//go:build process

package main

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/testutil/chaos/record"
)

func TestPauseMeter_RecordsOnlyLongPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ms = clock.Instant(time.Millisecond)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		readings := []clock.Instant{0, 10 * ms, 119 * ms, 529 * ms, 539 * ms}
		now := func() clock.Instant {
			next := readings[0]
			readings = readings[1:]
			if len(readings) == 0 {
				cancel()
			}
			return next
		}

		var meter pauseMeter
		meter.watch(ctx, now, 100*time.Millisecond)
		want := []record.Pause{{From: 129 * ms, Until: 529 * ms}}
		if got := meter.recorded(); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}
