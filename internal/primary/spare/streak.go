// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"slices"
	"time"
)

// Starts are hopeless once this many have failed in one outage, over at least this long. They go
// on, but requests no longer wait for them.
const (
	hopelessStarts = 5
	hopelessTime   = time.Minute
)

// streak counts the failed starts of one outage. It is a part of Memory.
type streak struct {
	Count int
	First time.Time
	Last  time.Time
}

func (s *streak) add(now time.Time) {
	if s.Count == 0 {
		s.First = now
	}
	s.Last = now
	s.Count++
}

func (s *streak) hopeless() bool {
	return s.Count >= hopelessStarts && s.Last.Sub(s.First) >= hopelessTime
}

// trackOutage counts the failed starts of the group's servers, and ends both streaks when a server
// is up. previous is the decision before the current one. It needs mu.
func (c *Controller) trackOutage(view View, previous Decision) {
	switch {
	case !view.Current:
	case slices.ContainsFunc(view.Servers, Server.up):
		c.starts.Streak = streak{}
		c.serverStreak = streak{}
	case slices.ContainsFunc(view.Servers, func(s Server) bool { return s.Restarting }):
		c.serverStreak = streak{} // its node expects this start to work, as after a repair
	case previous.Awaited != "" && c.decision.Awaited != previous.Awaited:
		c.serverStreak.add(time.Now())
	}
}
