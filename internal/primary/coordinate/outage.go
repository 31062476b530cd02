// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// uncounted is how much longer than the phases of a grant nobody may have renewed a lease before
// the history tells: more than wall clocks differ by if somebody looks after them.
const uncounted = 10 * time.Second

// outage says since when nobody has renewed the lease of g, if the time that the phases of its next
// grant have counted does not show it: they are measured while a node runs, so that a failure of
// all nodes took no time. Empty: they do, or nothing is known.
func (c *Coordinator) outage(g *pb.Group, counted time.Duration, now time.Time) string {
	if c.cfg.LoggedBy == nil || g.GetLastRenew() == 0 {
		return ""
	}
	last := c.cfg.LoggedBy(g.GetLastRenew())
	if last.IsZero() || now.Sub(last) < counted+uncounted {
		return ""
	}
	return "; the lease had not been renewed since " + last.UTC().Format(time.RFC3339)
}
