// SPDX-License-Identifier: Apache-2.0

package child

import (
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// The back-off between two starts.
const (
	firstWait = 500 * time.Millisecond
	// LongestWait is where the wait stops doubling.
	LongestWait = 30 * time.Second
)

// restarts decides when a server that has ended by itself is started again.
type restarts struct {
	// limit is how many ends within window are a crash loop.
	limit  int
	window time.Duration
	// ends are those within the window.
	ends []time.Time
}

// ended notes an end and returns how long to wait. loop: it ends again and again. Even that waits
// no longer than LongestWait, because its cause may pass, as when another process frees the GPU.
// random is between 0 and 1: nodes whose servers end together do not start them together.
func (r *restarts) ended(now time.Time, random float64) (wait time.Duration, loop bool) {
	r.ends = slices.DeleteFunc(r.ends, func(t time.Time) bool { return now.Sub(t) >= r.window })
	r.ends = append(r.ends, now)
	wait = retry.Delay(len(r.ends)-1, firstWait, LongestWait)
	if len(r.ends) >= r.limit {
		if r.limit < DefaultCrashes { // the user wants no quick restarts after that many
			wait = LongestWait
		}
		return min(wait, r.window), true
	}
	return wait/2 + time.Duration(random*float64(wait/2)), false
}
