// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// minQueued is the lower limit of how long requests must have queued before a spare starts.
	// Within the limits, that time is how long the spare's last start took.
	minQueued = 15 * time.Second
	// maxQueued is the upper limit of that time.
	maxQueued = 45 * time.Second
	// minStay is the least time that a spare serves after it has joined because of load.
	minStay = 15 * time.Minute
	// quietTime is how long it must then have been unneeded before it leaves.
	quietTime = 5 * time.Minute
)

// trackLoad sets or extends p.loadUntil if the group is too busy for its other servers. ahead are
// the group's spares that are used before self. elapsed is the time since the last decision.
func (p *Policy) trackLoad(now time.Time, elapsed time.Duration, self *pb.Spare, view View, ahead []*pb.Spare) {
	// A spare ahead that serves counts as a server. One that does not serve but could goes first,
	// so this spare is not next in line.
	otherServers := len(view.Servers)
	nextInLine := true
	helpIsComing := false
	for _, other := range ahead {
		switch {
		case other.GetState() == Serving:
			otherServers++
		case canMeet(other, load):
			nextInLine = false
			helpIsComing = helpIsComing || servesOrWill(other)
		}
	}

	// Measure how long requests have queued. While they do, all servers are full, so the running
	// requests also show the capacity of one server.
	threshold := min(max(fromMillis(self.GetLastStartMs()), minQueued), maxQueued)
	switch {
	case helpIsComing: // measure again once that spare serves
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
	neededForLoad := now.Before(p.loadUntil)
	if !neededForLoad {
		if nextInLine && p.queuedFor == threshold {
			p.loadUntil = now.Add(minStay)
		}
		return
	}

	// A spare that is needed stays until the other servers could have carried the load for
	// quietTime.
	exceedsOthers := p.serverCapacity > 0 && float64(view.Running) > p.serverCapacity*float64(otherServers)
	quietUntil := now.Add(quietTime)
	if (view.Queued || exceedsOthers) && quietUntil.After(p.loadUntil) {
		p.loadUntil = quietUntil
	}
}
