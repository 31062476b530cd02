// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/state/cause"
	"github.com/hastate/hastate/internal/state/feature"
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

// addAppGates lists each application gate once.
func (s *Services) addAppGates(res *pb.StatusResponse, there surroundings) {
	all := s.cfg.AppGates()
	for _, response := range there.responses {
		all = append(all, response.GetAppGates()...)
	}
	identity := func(a, b *pb.AppGateStatus) int {
		return cmp.Or(
			cmp.Compare(a.GetName(), b.GetName()),
			cmp.Compare(a.GetCertificateId(), b.GetCertificateId()),
			cmp.Compare(a.GetId(), b.GetId()),
		)
	}
	slices.SortFunc(all, func(a, b *pb.AppGateStatus) int {
		return cmp.Or(identity(a, b), cmp.Compare(a.GetReportedAgoMs(), b.GetReportedAgoMs()))
	})
	res.AppGates = slices.CompactFunc(all, func(a, b *pb.AppGateStatus) bool { return identity(a, b) == 0 })
	for _, gate := range res.GetAppGates() {
		if err := feature.CheckVersion("the application gate at "+gate.GetAddress(), gate.GetVersion()); err != nil {
			res.Warnings = append(res.Warnings, err.Error())
		}
	}
}

// leaseLosses warns of leases that were lost recently, or is empty. One failover from a dead host
// needs no warning: status names the host.
func leaseLosses(history []*pb.Transition) string {
	lost := slices.DeleteFunc(slices.Clone(history), func(t *pb.Transition) bool {
		return !cause.OfTransition(t).NodeLost() ||
			time.Since(time.UnixMilli(t.GetGrantedUnixMs())) > leaseLossMinutes*time.Minute
	})
	if len(lost) == 0 {
		return ""
	}
	last := lost[0]
	why := cause.OfTransition(last)
	running := why == cause.NotRenewed || why == cause.LeaseExpired && last.GetFrom() == last.GetTo()
	if len(lost) == 1 && !running {
		return ""
	}
	return fmt.Sprintf("group %s: lease losses in the last %d minutes: %d, most recently on %s (%s): "+
		"check the nodes' disks, network and CPU",
		last.GetGroup(), leaseLossMinutes, len(lost), last.GetFrom(), last.GetReason())
}
