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

// Restarts decides when a server that has ended by itself is started again.
type Restarts struct {
	// Limit is how many ends within Window are a crash loop.
	Limit  int
	Window time.Duration
	// ends are those within the window.
	ends []time.Time
}

// Ended notes an end and returns how long to wait. loop: it ends again and again. Even that waits
// no longer than LongestWait, because its cause may pass, as when another process frees the GPU.
// random is between 0 and 1: nodes whose servers end together do not start them together.
func (r *Restarts) Ended(now time.Time, random float64) (wait time.Duration, loop bool) {
	r.ends = slices.DeleteFunc(r.ends, func(t time.Time) bool { return now.Sub(t) >= r.Window })
	r.ends = append(r.ends, now)
	wait = retry.Delay(len(r.ends)-1, firstWait, LongestWait)
	if len(r.ends) >= r.Limit {
		if r.Limit < DefaultCrashes { // the user wants no quick restarts after that many
			wait = LongestWait
		}
		return min(wait, r.Window), true
	}
	return wait/2 + time.Duration(random*float64(wait/2)), false
}
