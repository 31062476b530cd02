// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"fmt"
	"runtime"
	"runtime/metrics"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// TestPercentFor: a small heap may have more garbage than its share, but not much, and a large one
// has less: the memory of a node may be limited.
func TestPercentFor(t *testing.T) {
	for _, least := range []uint64{leastGarbage, busyGarbage} {
		for live := uint64(0); live < 1<<30; live += 1 << 19 {
			percent := percentFor(live, least)
			garbage := max(live, smallHeap) * uint64(percent) / 100
			if percent < largePercent ||
				garbage < least/2 ||
				percent > gcPercent && garbage > least ||
				garbage > max(live/2, 90<<20) {
				t.Fatalf("%d bytes in use: %d %%", live, percent)
			}
		}
	}
}

// TestPaceCollector: the setting follows the heap up and down.
func TestPaceCollector(t *testing.T) {
	t.Setenv("GOGC", "")
	paceCollector()
	becomes := func(wanted func(percent uint64) bool) {
		t.Helper()
		wait.Until(t, 10*time.Second, func() error {
			runtime.GC()
			sample := []metrics.Sample{{Name: "/gc/gogc:percent"}}
			metrics.Read(sample)
			if !wanted(sample[0].Value.Uint64()) {
				return fmt.Errorf("it is %d %%", sample[0].Value.Uint64())
			}
			return nil
		})
	}
	large := make([]byte, 2*busyGarbage)
	becomes(func(percent uint64) bool { return percent == gcPercent })
	runtime.KeepAlive(large)
	becomes(func(percent uint64) bool { return percent > 100*leastGarbage/smallHeap }) // collections are frequent
}
