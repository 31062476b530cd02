// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// RouteCheckTimeout bounds Config.CheckRoutes. It leaves most of peerPatience for the response.
const RouteCheckTimeout = 100 * time.Millisecond

// noLeaderReason is why every standby is ineligible while no leader is known.
const noLeaderReason = "no leader is known"

func (c *Config) completeDiagnostics() {
	if c.CheckRoutes == nil {
		c.CheckRoutes = func(context.Context) {}
	}
	if c.Ineligible == nil {
		c.Ineligible = func(string) string { return "" }
	}
	if c.Traffic == nil {
		c.Traffic = func() *pb.GateTraffic { return nil }
	}
	if c.AppGates == nil {
		c.AppGates = func() []*pb.AppGateStatus { return nil }
	}
	if c.FormerAppGates == nil {
		c.FormerAppGates = func() []*pb.AppGateStatus { return nil }
	}
	if c.Headline == nil {
		c.Headline = func(*pb.StatusResponse) *pb.Headline { return nil }
	}
	if c.ClientCertificates == nil {
		c.ClientCertificates = func() []*pb.ClientCertificate { return nil }
	}
	if c.Outages == nil {
		c.Outages = func(*pb.Group, []*pb.Transition, pb.ReadLevel) (map[uint64]*pb.Outage, []*pb.Outage) {
			return nil, nil
		}
	}
	if c.ServerEvents == nil {
		c.ServerEvents = func(string) []*pb.ServerEvent { return nil }
	}
	if c.Suspended == nil {
		c.Suspended = func() bool { return false }
	}
	if c.SilenceCause == nil {
		c.SilenceCause = func(string) string { return "" }
	}
}

func (s *Services) checkRoutes(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, RouteCheckTimeout)
	defer cancel()
	s.cfg.CheckRoutes(ctx)
}

// missUnreachable counts a member as unreachable if the request to it has just failed for a known
// cause. Such a member looks reachable for as long as its own requests still arrive here.
func (s *Services) missUnreachable(there *surroundings) {
	for i, m := range there.members {
		if id := m.GetNodeId(); m.GetReachable() && slices.Contains(there.silent, id) && s.cfg.SilenceCause(id) != "" {
			there.members[i] = proto.CloneOf(m)
			there.members[i].Reachable = false
			there.missedBy[id] = s.cfg.NodeID
		}
	}
}

// withoutLeader returns standbys with none eligible: only a leader can grant the lease.
func withoutLeader(standbys *pb.Standbys) *pb.Standbys {
	out := &pb.Standbys{Group: standbys.GetGroup()}
	ids := slices.Clone(standbys.GetEligibleNodes())
	for _, no := range standbys.GetIneligible() {
		ids = append(ids, no.GetNodeId())
	}
	slices.Sort(ids)
	for _, id := range ids {
		out.Ineligible = append(out.Ineligible, &pb.IneligibleStandby{NodeId: id, Reason: noLeaderReason})
	}
	return out
}
