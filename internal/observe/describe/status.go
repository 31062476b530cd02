// SPDX-License-Identifier: Apache-2.0

package describe

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/primary/spare"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Granted is the phase of a group whose new primary is being promoted.
const Granted = "granted"

// Phases that a group's record does not have.
const (
	// Expired: the lease has run out according to the queried node. The record only changes with a
	// quorum.
	Expired = "expired"
	// Draining: the primary is finishing its requests. The record says serving until the next
	// grant.
	Draining = "draining"
)

// RecoveryHint says where to read on when a quorum will never come back.
const RecoveryHint = "If their data is permanently lost, see hactl recover --help, " +
	"or at feature level 1 hactl snapshot save --help"

// LostQuorum returns the unreachable voters and the number of all voters. missing is nil if the
// node that st is from knows a leader or can reach a quorum.
func LostQuorum(st *pb.StatusResponse) (missing []string, voters int) {
	for _, m := range st.GetMembers() {
		if m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER {
			continue
		}
		voters++
		if !m.GetReachable() {
			missing = append(missing, m.GetNodeId())
		}
	}
	if st.GetLeaderId() != "" || voters-len(missing) > voters/2 {
		return nil, voters
	}
	return missing, voters
}

// NoLeaderAdvice says what to do about a status without a leader.
func NoLeaderAdvice(st *pb.StatusResponse) string {
	if missing, _ := LostQuorum(st); missing != nil {
		return "start the nodes that do not answer, or fix the network between them. " + RecoveryHint
	}
	return "fix the problems listed; right after a start or a failure, wait for the election"
}

// MemberRole returns voter or replica, and whether the member is catching up.
func MemberRole(m *pb.Member) string {
	role := Enum("MEMBER_ROLE_", m.GetRole())
	if m.GetPromoteWhenCaughtUp() {
		role += " (catching up)"
	}
	return role
}

// Lag says how far a replica is behind.
func Lag(r *pb.ReplicaLag) string {
	if !r.GetKnown() {
		return "unknown"
	}
	return fmt.Sprintf("at least %d entries, %.1f s", r.GetEntries(), float64(r.GetMs())/1000)
}

// InstanceState returns the state of an instance, or its standby mode while it is suspended.
func InstanceState(i *pb.Instance) string {
	if spare.Rests(i) {
		return "spare"
	}
	switch adapter.Suspended(i) {
	case adapter.StandbySleep:
		return "asleep"
	case adapter.StandbyCold:
		return "cold"
	}
	return Enum("INSTANCE_STATE_", i.GetState())
}

// Phase returns the phase of a group according to the queried node.
func Phase(p *pb.Primary) string {
	if p.GetNodeId() == "" && p.GetPhase() != pb.GroupPhase_GROUP_PHASE_VACANT {
		return Expired
	}
	return Enum("GROUP_PHASE_", p.GetPhase())
}

// GroupState is where a group stands.
type GroupState struct {
	// Phase is vacant, granted, serving, Draining or Expired.
	Phase string
	// Holder is the node with a valid lease, if there is one.
	Holder string
	// Automatic is the state of automatic failover: on, paused or held.
	Automatic string
	// Reason explains the phase and Automatic. It is empty if both are normal.
	Reason string
}

// Group combines the record of a group with the primaries and drains of the same response.
func Group(g *pb.Group, primaries []*pb.Primary, drains []*pb.Drain) GroupState {
	s := GroupState{Phase: Enum("GROUP_PHASE_", g.GetPhase()), Holder: g.GetHolder(), Automatic: "on"}
	switch {
	case g.GetPaused():
		s.Automatic = "paused"
		s.Reason = g.GetPauseReason()
	case g.GetHeld():
		s.Automatic = "held"
		s.Reason = "too many failovers: find the cause, then run hactl group resume " + g.GetName()
	}
	i := slices.IndexFunc(primaries, func(p *pb.Primary) bool { return p.GetGroup() == g.GetName() })
	if i >= 0 && Phase(primaries[i]) == Expired {
		s.Phase = Expired
		s.Holder = ""
		s.Reason = join("the lease of "+g.GetHolder()+" has expired, according to the queried node", s.Reason)
	}
	for _, d := range drains {
		if d.GetGroup() == g.GetName() && d.GetNodeId() == s.Holder {
			s.Phase = Draining
			s.Reason = join(drain(d), s.Reason)
		}
	}
	return s
}

// drain says how far a drain is, and where it leads.
func drain(d *pb.Drain) string {
	return fmt.Sprintf("for %v, %s left, to %s within %v: %s",
		WholeSeconds(d.GetForMs()), Count(d.GetRequests(), "request"), cmp.Or(d.GetTo(), "another"),
		WholeSeconds(d.GetLeftMs()), d.GetReason())
}
