// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
)

// tellStandstills is how often the log says that this process stands still.
const tellStandstills = 10 * time.Minute

// standstills are the times in which this process did not run: its host was suspended, or had no
// core for it. From inside they look like a network or disk that fails. count is for the metrics,
// the rest belongs to the watchdog.
type standstills struct {
	count atomic.Uint64
	// looked is the time of the last check, or 0.
	looked clock.Instant
	// told is when a pause was last logged, or 0.
	told clock.Instant
	// untold are those that the log has not said, and longest is the longest of them.
	untold  int
	longest time.Duration
}

// stoodStill reports whether this process stood still since the last look, which was to be no
// longer ago than interval. How much of that it did is not known: half a heartbeat timeout more
// than it is enough for the others to miss this node.
func (n *Node) stoodStill(interval time.Duration) bool {
	now := n.cfg.Clock.Now()
	s := &n.standstills
	late := time.Duration(0)
	if s.looked != 0 {
		late = now.Sub(s.looked) - interval
	}
	s.looked = now
	still := late >= n.cfg.Profile.Heartbeat/2
	if still {
		s.count.Add(1)
		s.untold++
		s.longest = max(s.longest, late)
	}
	if s.untold > 0 && (s.told == 0 || now.Sub(s.told) >= tellStandstills) {
		n.log.Warn("process paused (host suspended or CPU starvation); peers may consider this node down",
			"longest", s.longest.Round(time.Millisecond), "times", s.untold)
		s.told = now
		s.untold = 0
		s.longest = 0
	}
	return still
}
