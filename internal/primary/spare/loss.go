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
	// outageGrace replaces it while none of the group's servers is up.
	outageGrace = time.Second
	// startSlack is how much the times of two starts may differ by chance, besides a part of their
	// length.
	startSlack = 2 * time.Second
)

// serverCount is how a group's servers stand, from one spare's point of view.
type serverCount struct {
	// available counts the servers that are up or expected back.
	available int
	// lost names the nodes of the others.
	lost []string
	// awaited is as in Decision.
	awaited string
}

// decideForLoss returns the need that is left of the group's losses once the spares ahead have
// replaced what they can.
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
	return Decision{Need: need, Why: why, Awaited: count.awaited}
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
	// A spare that has already come stays until the server is well.
	hasCome := engaged(self) || self.GetState() == Leaving
	ownStart := fromMillis(self.GetLastStartMs())

	var count serverCount
	for _, server := range servers {
		switch {
		case server.up():
			count.available++
		case hasCome:
			count.lost = append(count.lost, server.Node)
		case server.Down < grace:
			count.available++
		case server.Restarting && server.readySooner(ownStart):
			count.available++
			if outage {
				count.awaited = server.Node
			}
		default:
			count.lost = append(count.lost, server.Node)
		}
	}
	return count
}

func (s Server) up() bool { return s.Down == 0 }

// readySooner reports whether a restart is on time, and would end before a spare's start or about
// then.
func (s Server) readySooner(spareStart time.Duration) bool {
	expected := cmp.Or(s.LastStart, spareStart)
	if expected == 0 {
		return true // neither has ever started, as in a new fleet, where the spare's trial comes first
	}
	onTime := s.Down < expected+expected/2+2*startSlack
	remaining := expected - s.Down
	return onTime && remaining < spareStart+spareStart/5+startSlack
}
