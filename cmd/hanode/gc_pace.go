// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

const (
	// gcPercent is how much garbage may gather for what is in use. Most of a large heap is the
	// index of the sessions, which the collector does not have to go through: so to collect more
	// often than by default costs little.
	gcPercent = 70
	// largePercent takes its place from largeHeap bytes on, as with a million sessions. What a
	// collection costs has not grown with them, and there is still more room between two than a
	// node with few has.
	largePercent, largeHeap = 50, 128 << 20
	// leastGarbage is how many bytes may gather however little is in use. With its 4 MiB, a node
	// without sessions would collect after each some hundred calls, and take a sixth of its time
	// for that.
	leastGarbage = 12 << 20
	// busyGarbage takes its place while collections are less than busyGap apart, as at a gate that
	// passes thousands of requests per second.
	busyGarbage, busyGap = 48 << 20, time.Second
	// smallHeap is what Go takes a smaller one for.
	smallHeap = 4 << 20
	// percentStep spares most changes of the setting: each stops all goroutines for a moment.
	percentStep = 50
)

// paceCollector sets, for the rest of the life of the process, how often garbage is collected,
// unless GOGC does. It is to be called once.
func paceCollector() {
	if os.Getenv("GOGC") == "" {
		paceFrom(pace{})
	}
}

// pace is the setting after a collection, and when that was.
type pace struct {
	percent int
	at      time.Time
}

// paceFrom follows the heap after each collection, not by the clock: one that grows fast must not
// do so with the percent of a small one.
func paceFrom(last pace) {
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample)
	garbage := uint64(leastGarbage)
	if time.Since(last.at) < busyGap {
		garbage = busyGarbage
	}

	next := pace{percent: percentFor(sample[0].Value.Uint64(), garbage), at: time.Now()}
	if next.percent != last.percent {
		debug.SetGCPercent(next.percent)
	}
	// Without a pointer it could share its memory with something that stays.
	runtime.AddCleanup(new(*byte), paceFrom, next)
}

// percentFor is the GOGC of a heap with so many bytes in use, in which garbage bytes may gather in
// any case.
func percentFor(live, garbage uint64) int {
	if live >= largeHeap {
		return largePercent
	}
	percent := int(100 * garbage / max(live, smallHeap)) //nolint:gosec // it is small
	return max(gcPercent, percent-percent%percentStep)
}
