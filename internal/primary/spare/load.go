// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// minQueued is the least time for which requests must have queued before a spare starts. It
	// otherwise waits for as long as its start takes.
	minQueued = 15 * time.Second
	// maxQueued is the longest such time.
	maxQueued = 45 * time.Second
	// minStay is the least time for which a spare stays that has joined because of load.
	minStay = 15 * time.Minute
	// quietTime is how long it must then have been unneeded before it leaves.
	quietTime = 5 * time.Minute
)

// trackLoad sets or extends p.loadUntil if the group is too busy for its servers and the spares
// ahead.
func (p *Policy) trackLoad(now time.Time, elapsed time.Duration, self *pb.Spare, view View, ahead []*pb.Spare) {
	// A spare ahead either serves already, or would start before this one.
	otherServers := len(view.Servers)
	nextInLine := true
	helpIsComing := false
	for _, other := range ahead {
		switch {
		case other.GetState() == Serving:
			otherServers++
		case canMeet(other, load):
			nextInLine = false
			helpIsComing = helpIsComing || engaged(other)
		}
	}

	// Measure for how long requests have queued. A queue also shows what a full server carries.
	threshold := min(max(fromMillis(self.GetLastStartMs()), minQueued), maxQueued)
	switch {
	case helpIsComing:
		p.queuedFor = 0
	case view.Queued:
		p.queuedFor = min(p.queuedFor+elapsed, threshold)
		allServers := otherServers
		if self.GetState() == Serving {
			allServers++
		}
		p.serverCapacity = float64(view.Running) / float64(max(1, allServers))
	default:
		p.queuedFor = max(p.queuedFor-elapsed, 0)
	}

	// A spare that is not needed yet becomes so at the threshold.
	if !now.Before(p.loadUntil) {
		if nextInLine && p.queuedFor == threshold {
			p.loadUntil = now.Add(minStay)
		}
		return
	}

	// One that is needed stays until the others could have carried the load for quietTime.
	exceedsOthers := p.serverCapacity > 0 && float64(view.Running) > p.serverCapacity*float64(otherServers)
	quietUntil := now.Add(quietTime)
	if (view.Queued || exceedsOthers) && quietUntil.After(p.loadUntil) {
		p.loadUntil = quietUntil
	}
}
