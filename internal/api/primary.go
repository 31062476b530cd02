// SPDX-License-Identifier: Apache-2.0

package api

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// primaryOf is what a client needs to reach the primary of g. It is a function
// of the record, the instance beside the holder, and of when this node stored
// the newest renewal. Nobody is named whose lease has run out as far as this node
// knows; the phase stays that of the record, since the epoch may not be over: a
// renewal may only not have come here.
func (s *Services) primaryOf(g *pb.Group) *pb.Primary {
	p := &pb.Primary{Group: g.GetName(), Epoch: g.GetEpoch(), Phase: g.GetPhase()}
	if g.GetHolder() == "" || g.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT {
		return p
	}
	since := s.sinceRenewal(g) // once: this clock is a call to the kernel
	if _, over := s.overdue(g, since); over {
		return p
	}
	p.NodeId = g.GetHolder()
	p.ValidForMs = uint32(freshFor(g, since).Milliseconds())
	if inst, found := s.cfg.State.Instance(g.GetName(), g.GetHolder()); found {
		p.Address = inst.GetAddress()
		p.Model = inst.GetModel()
	}
	return p
}

func (s *Services) primariesOf(groups []*pb.Group) []*pb.Primary {
	out := make([]*pb.Primary, 0, len(groups))
	for _, g := range groups {
		out = append(out, s.primaryOf(g))
	}
	return out
}

// freshFor is how much of the lease is left by this node's reckoning. The holder
// counts from before it sent the renewal, this node from when it stored it, so
// that this is not the holder's own view: it tells a client when to ask again,
// and nobody whether the primary may act.
func freshFor(g *pb.Group, sinceRenewal time.Duration) time.Duration {
	ttl := time.Duration(g.GetTtlMs()) * time.Millisecond
	return max(0, election.HolderTTL(ttl)-sinceRenewal)
}

func (s *Services) sinceRenewal(g *pb.Group) time.Duration {
	return max(0, s.cfg.Clock.Now().Sub(max(s.cfg.Log.StoredAt(g.GetLastRenew()), s.cfg.Promises.GivenAt(g.GetName()))))
}

// since is how long ago this node stored a log entry.
func (s *Services) since(index uint64) time.Duration {
	return max(0, s.cfg.Clock.Now().Sub(s.cfg.Log.StoredAt(index)))
}

// RunOut reports whether a group has a holder whose lease is over by this node's
// clock. The slack is for renewals that are on their way here.
func (s *Services) RunOut(g *pb.Group) bool {
	_, over := s.Overdue(g)
	return over
}

// Overdue reports whether the holder of a group should have renewed its lease by now, so that its
// host may be lost, and whether the lease is over, as RunOut does.
func (s *Services) Overdue(g *pb.Group) (late, over bool) {
	if g.GetHolder() == "" || g.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT {
		return false, false
	}
	return s.overdue(g, s.sinceRenewal(g))
}

// overdue is Overdue for a lease that was renewed some time ago.
func (s *Services) overdue(g *pb.Group, since time.Duration) (late, over bool) {
	ttl := time.Duration(g.GetTtlMs()) * time.Millisecond
	renew := s.cfg.Profile.Renew
	return 2*since > 3*min(renew, ttl/4), since > election.WaiterTTL(ttl)+2*renew
}

// LeaseLeft is for how long the holder of a group may still act, by the rule by which a leader
// waits before it grants to another. It holds for a record that is known to be the newest, on a
// voter. Once it returns 0, no failsafe renewal revives the lease.
func (s *Services) LeaseLeft(g *pb.Group) time.Duration {
	lease := election.LeaderView{
		BarrierApplied: true, Phase: g.GetPhase(), TTL: time.Duration(g.GetTtlMs()) * time.Millisecond,
		RenewStoredAt: max(s.cfg.Log.StoredAt(g.GetLastRenew()), s.cfg.Promises.WaitFrom(g.GetName())),
	}
	left, _ := election.LeaseWait(lease, s.cfg.Clock.Now(), s.cfg.Profile.GrantSlack)
	if left == 0 && !s.cfg.Promises.Close(g) {
		return lease.TTL
	}
	return left
}

// silentReason is that of an instance whose node cannot be asked.
const silentReason = "its node does not answer"

// instances are those of a group, or all, as this node sees them now: what the
// record of one says whose node does not answer is out of date. members are this
// node's view; a node that is not among them is left as recorded.
func (s *Services) instances(group string, members []*pb.Member) []*pb.Instance {
	silent := make(map[string]bool)
	for _, m := range members {
		silent[m.GetNodeId()] = !m.GetReachable() && m.GetNodeId() != s.cfg.NodeID
	}
	recorded := s.cfg.State.Instances(group)
	out := make([]*pb.Instance, 0, len(recorded))
	for _, inst := range recorded {
		if silent[inst.GetNodeId()] && !s.renewsLease(inst) {
			inst = proto.CloneOf(inst)
			inst.State = pb.InstanceState_INSTANCE_STATE_DOWN
			inst.Code = condition.NodeSilent.Field()
			inst.SpareState = ""
			inst.Reason = silentReason
		}
		out = append(out, inst)
	}
	return out
}

// renewsLease reports whether an instance is a primary with a valid lease, which it can keep
// without its disk.
func (s *Services) renewsLease(inst *pb.Instance) bool {
	g, _ := s.cfg.State.Group(inst.GetGroup())
	return g.GetHolder() == inst.GetNodeId() && freshFor(g, s.sinceRenewal(g)) > 0
}
