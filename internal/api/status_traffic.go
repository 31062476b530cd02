// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// leaseLossMinutes is how far back status looks for lost leases.
const leaseLossMinutes = 10

// addTraffic adds what clients experience to a status: the gates, failing primaries and lost
// leases.
func (s *Services) addTraffic(res *pb.StatusResponse, there surroundings) {
	if s.cfg.Gates != nil {
		for _, g := range s.cfg.Gates() {
			traffic := there.responses[g.NodeID].GetTraffic()
			if g.NodeID == s.cfg.NodeID {
				traffic = s.cfg.Traffic()
			}
			res.Gates = append(res.Gates, &pb.GateStatus{NodeId: g.NodeID, Url: g.url(), Traffic: traffic})
		}
		slices.SortFunc(res.Gates, func(a, b *pb.GateStatus) int { return cmp.Compare(a.GetNodeId(), b.GetNodeId()) })
	}
	s.addAppGates(res, there)
	res.FailingPrimaries = map[string]string{}
	for _, g := range res.GetGroups() {
		if primary := there.candidates[g.GetHolder()][g.GetName()]; primary.GetImpaired() != "" {
			res.FailingPrimaries[g.GetName()] = primary.GetImpaired()
		} else if primary.GetFailing() != "" {
			res.FailingPrimaries[g.GetName()] = primary.GetFailing() +
				": check its log; it stays primary while one client's requests may be the cause"
		}
		if line := leaseLosses(s.cfg.State.History(g.GetName(), defaultHistory)); line != "" {
			res.Warnings = append(res.Warnings, line)
		}
	}
}

// leaseLosses warns of leases that running nodes have lost recently, or is empty. A lost host needs no
// warning: status names it for as long as it is away.
func leaseLosses(history []*pb.Transition) string {
	lost := slices.DeleteFunc(slices.Clone(history), func(t *pb.Transition) bool {
		why := cause.OfTransition(t)
		wasRunning := why == cause.NotRenewed || why == cause.LeaseExpired && t.GetFrom() == t.GetTo()
		return !wasRunning || time.Since(time.UnixMilli(t.GetGrantedUnixMs())) > leaseLossMinutes*time.Minute
	})
	if len(lost) == 0 {
		return ""
	}
	last := lost[0]
	return fmt.Sprintf("group %s: lease losses in the last %d minutes: %d, most recently on %s (%s): "+
		"check the nodes' disks, network and CPU",
		last.GetGroup(), leaseLossMinutes, len(lost), last.GetFrom(), last.GetReason())
}
