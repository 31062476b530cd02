// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"cmp"
	"slices"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// lossGrace is how long a server may be down before it counts as lost.
	lossGrace = 10 * time.Second
	// outageGrace replaces lossGrace while none of the group's servers is up.
	outageGrace = time.Second
	// startSlack is the fixed part of the tolerance with which start times are compared.
	startSlack = 2 * time.Second
)

// serverCount is how a group's servers stand, from one spare's point of view.
type serverCount struct {
	// available counts the servers that are up or expected back.
	available int
	// lost has the node IDs of the other servers.
	lost []string
	// raced is a server that is expected back soon while none is up, or "".
	raced string
}

// decideForLoss returns the decision that the group's lost servers call for. ahead are the group's
// spares that are used before self. Each of them that can get its GPUs replaces one lost server,
// and self is needed only for what remains.
func decideForLoss(self *pb.Spare, servers []Server, ahead []*pb.Spare) Decision {
	count := countServers(self, servers)
	available := count.available
	missing := len(count.lost)
	need := needForLoss(available, missing)
	for _, other := range ahead {
		if need != noNeed && canMeet(other, need) {
			available++
			missing--
			need = needForLoss(available, missing)
		}
	}

	why := "its group has no other server"
	if len(count.lost) > 0 {
		// The spares ahead replace the first lost servers, and this one the next.
		replaced := len(count.lost) - missing
		why = "it replaces " + count.lost[min(replaced, len(count.lost)-1)]
	}

	// A restart may fail, and a free GPU costs nothing, so the first spare in line races it.
	canRace := func(other *pb.Spare) bool { return canMeet(other, racing) }
	if need == noNeed && count.raced != "" && !slices.ContainsFunc(ahead, canRace) {
		need = racing
		why = "it races the start of " + count.raced
	}
	return Decision{Need: need, Why: why, Awaited: awaitedServer(servers)}
}

// awaitedServer returns Decision.Awaited.
func awaitedServer(servers []Server) string {
	if slices.ContainsFunc(servers, Server.up) {
		return ""
	}
	for _, server := range servers {
		if server.Starting || server.Restarting {
			return server.Node
		}
	}
	return ""
}

// needForLoss returns the need of a group with these numbers of servers.
func needForLoss(available, missing int) pb.SpareNeed {
	switch {
	case available == 0:
		return noServer
	case missing > 0:
		return lostServer
	}
	return noNeed
}

// countServers sorts the group's servers into those that are available and those that are lost.
func countServers(self *pb.Spare, servers []Server) serverCount {
	outage := !slices.ContainsFunc(servers, Server.up)
	grace := lossGrace
	if outage {
		grace = outageGrace
	}
	// Once the spare is active, every server that is down counts as lost. So the spare stays until
	// that server is up, even if it is expected back soon.
	isActive := self.GetNeed() > racing || self.GetState() == Serving || self.GetState() == Leaving
	spareStart := fromMillis(self.GetLastStartMs())

	var count serverCount
	for _, server := range servers {
		switch {
		case server.up():
			count.available++
		case isActive:
			count.lost = append(count.lost, server.Node)
		case server.Down < grace:
			count.available++
		case server.Restarting && server.beatsSpareStart(spareStart):
			count.available++
			if outage {
				count.raced = server.Node
			}
		default:
			count.lost = append(count.lost, server.Node)
		}
	}
	return count
}

func (s Server) up() bool { return s.Down == 0 }

// beatsSpareStart reports whether a restarting server is worth waiting for: its restart is not
// overdue, and should end before a spare's start would, or about then. spareStart is how long that
// start takes, or 0 if it is not known.
func (s Server) beatsSpareStart(spareStart time.Duration) bool {
	// Without an earlier start of the server, assume that it takes as long as the spare's.
	expected := cmp.Or(s.LastStart, spareStart)
	if expected == 0 {
		return true // neither has ever started, as in a new fleet
	}

	// A restart may take 50% longer than expected, and may end 20% later than the spare's start.
	onTime := s.Down < expected+expected/2+2*startSlack
	remaining := expected - s.Down
	endsSoonEnough := remaining < spareStart+spareStart/5+startSlack
	return onTime && endsSoonEnough
}
