// SPDX-License-Identifier: Apache-2.0

package state

import (
	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The availability record of a group is derived from its lease commands and the wall clocks of
// their log entries. It takes no revision, and no decision depends on it. Each command reads and
// writes a constant number of records.

const (
	causeNodeLost     = pb.OutageCause_OUTAGE_CAUSE_NODE_LOST
	causeServerFailed = pb.OutageCause_OUTAGE_CAUSE_SERVER_FAILED
	causeNoQuorum     = pb.OutageCause_OUTAGE_CAUSE_NO_QUORUM
	causeForced       = pb.OutageCause_OUTAGE_CAUSE_FORCED_FAILOVER
	causeSwitchover   = pb.OutageCause_OUTAGE_CAUSE_SWITCHOVER
	causeShutdown     = pb.OutageCause_OUTAGE_CAUSE_SHUTDOWN
	causeDrill        = pb.OutageCause_OUTAGE_CAUSE_DRILL
	causeRestore      = pb.OutageCause_OUTAGE_CAUSE_RESTORE
)

// RestoredReason is the release reason of a lease that a restore has revoked.
const RestoredReason = cause.RestoredText

// ExpiryCheckMillis is how often a leader looks for expired leases that it has not granted again.
const ExpiryCheckMillis = 1000

// Planned reports whether outages of this cause were asked for.
func Planned(cause pb.OutageCause) bool {
	return cause == causeSwitchover || cause == causeShutdown || cause == causeDrill || cause == causeRestore
}

// releaseCause classifies a holder's release.
func releaseCause(reason string) pb.OutageCause {
	switch cause.Of(reason) {
	case cause.NodeStopping:
		return causeShutdown
	case cause.Interrupted, cause.OperatorInterrupted:
		return causeSwitchover
	case cause.NodeEnded, cause.NodeRestarted, cause.NotRenewed:
		return causeNodeLost
	}
	return causeServerFailed
}

// trackRenewal extends the uptime of g to this entry.
func (s *State) trackRenewal(e Env, g *pb.Group) {
	if g.GetPhase() != serving {
		return
	}
	r := s.recorder(g)
	if r == nil {
		return
	}
	ttl := int64(g.GetTtlMs())
	switch resumed := e.Wall - r.ResumedUnixMs; {
	case r.SinceUnixMs == 0:
		r.begin(e.Wall, 0)
		r.PausedMs = 0
	case (r.Cause == 0 || keepsLease(r.Cause)) && e.Wall >= r.SeenUnixMs-ttl && e.Wall <= r.SeenUnixMs+ttl:
		r.SeenUnixMs = max(r.SeenUnixMs, e.Wall)
		r.ResumedUnixMs = 0
	// A holder never resumes an expired lease. So this renewal was delayed and the holder is about
	// to release, or the wall clock has jumped. Renewals for another lease period prove the jump.
	case resumed < 0 || resumed > 2*ttl:
		r.ResumedUnixMs = e.Wall
	case resumed >= ttl:
		at := r.ResumedUnixMs
		r.end(r.SeenUnixMs)
		r.cutLastOutage(at)
		if keepsLease(r.Cause) {
			r.begin(at, r.Cause)
		} else {
			r.begin(at, 0)
		}
		r.SeenUnixMs = e.Wall
	}
	r.store(g.GetEpoch())
}

// trackServing ends the outage of g. promotionMs is a lower bound for its rest, for the case that
// the wall clock went back.
func (s *State) trackServing(e Env, g *pb.Group, promotionMs uint64) {
	r := s.recorder(g)
	if r == nil {
		return
	}
	if e.Wall >= r.SeenUnixMs {
		r.end(e.Wall)
	} else {
		r.end(r.SeenUnixMs + measured(promotionMs))
	}
	r.begin(e.Wall, 0)
	r.PausedMs = 0 // each epoch counts its own
	r.store(g.GetEpoch())
}

// loss describes a command that ends the service of a holder.
type loss struct {
	cause pb.OutageCause
	// agoMs is how long before the command the service ended, on a monotonic clock.
	agoMs uint64
	// expired is set if the holder took no part, so that its last renewal is its last sign of life.
	expired bool
	// epoch is that of the group after the command.
	epoch uint64
	// grant is the command if it is a Grant.
	grant *pb.Grant
	// evidence is that of the command, or nil.
	evidence *pb.LossEvidence
}

// trackLoss begins an outage of g, which is the group before the command, unless one is open.
func (s *State) trackLoss(e Env, g *pb.Group, l loss) {
	unlogged := s.trackUnlogged(e, g, l.evidence)
	r := s.recorder(g)
	switch {
	case r == nil || r.SinceUnixMs == 0:
		return
	case r.Cause == 0:
		start, cause := s.outageStart(e, g, l, r.AvailabilityCursor)
		if unlogged && cause == causeNoQuorum { // the holder asked until it stopped serving: no need to estimate
			start = min(start, r.SeenUnixMs)
		}
		if ago := l.evidence.GetNoQuorumAgoMs(); cause == causeNodeLost && ago != 0 && e.Wall-measured(ago) >= start {
			cause = causeNoQuorum
		}
		if e.Wall < r.SeenUnixMs-int64(g.GetTtlMs()) { // the wall clock went back
			r.end(r.SeenUnixMs)
			start = e.Wall - measured(l.agoMs)
		} else {
			r.end(start)
		}
		r.begin(start, cause)
	case Planned(r.Cause) && !Planned(l.cause) && g.GetPhase() == granted: // the successor failed
		r.end(max(e.Wall, r.SeenUnixMs))
		r.begin(e.Wall, l.cause)
	}
	if r.Cause == causeNodeLost && brieflyLeaderless(e, g, l.grant, r.SinceUnixMs) {
		r.Cause = causeNoQuorum
	}
	r.SeenUnixMs = max(r.SeenUnixMs, e.Wall)
	r.store(l.epoch)
}

// brieflyLeaderless reports whether a grant shows that the outage since start came from a quorum
// loss too short for outageStart to recognize. c may be nil.
func brieflyLeaderless(e Env, g *pb.Group, c *pb.Grant, start int64) bool {
	ttl := int64(g.GetTtlMs())
	leaderless := e.Wall - measured(c.GetLeaderAgeMs()) - start
	switch {
	case c.GetLeaderAgeMs() == 0 || leaderless > 4*ttl+ExpiryCheckMillis: // an earlier leader recorded the outage
		return false
	case c.GetHolderSurvived():
		return leaderless > ttl/2
	}
	return leaderless > 2*ttl // longer than the election that follows the loss of a leader's host
}

// outageStart returns when and why the uptime in c ended.
func (s *State) outageStart(e Env, g *pb.Group, l loss, c *pb.AvailabilityCursor) (int64, pb.OutageCause) {
	ttl := int64(g.GetTtlMs())
	silence := e.Wall - c.GetSeenUnixMs()
	if silence > 3*ttl+ExpiryCheckMillis || l.cause == causeNoQuorum {
		// A leader would have granted the group or reported the expiry by now. The primary
		// served until its host went off or its lease expired: the middle is close to both.
		return max(c.GetSeenUnixMs(), min(c.GetSeenUnixMs()+ttl/2, e.Wall)), causeNoQuorum
	}
	start := e.Wall - measured(l.agoMs)
	if l.expired || silence > ttl {
		start = min(start, c.GetSeenUnixMs())
	}
	start = max(start, c.GetSinceUnixMs())
	switch {
	case s.inDrill(g):
		return start, causeDrill
	case g.GetRevoked() && cause.Of(g.GetReleaseReason()) == cause.Restored:
		return start, causeRestore
	case g.GetRevoked():
		return start, causeForced
	}
	return start, l.cause
}

// measured bounds a duration from a command.
func measured(ms uint64) int64 { return int64(min(ms, AvailabilityMillis)) }

// reportExpiry begins the outage of a group whose lease has expired without a new grant.
func (s *State) reportExpiry(e Env, c *pb.ReportExpiry) *pb.Result {
	g := s.group(c.GetGroup())
	switch {
	case g == nil:
		return noGroup(c.GetGroup())
	case g.GetPhase() != serving || g.GetLastRenew() != c.GetIfLastRenew():
		return groupConflict(g, "the lease was renewed or has ended")
	}
	s.trackLoss(e, g, loss{cause: causeNodeLost, expired: true, epoch: g.GetEpoch(), evidence: c.GetEvidence()})
	return ok()
}

// keepsLease reports whether the primary goes on renewing during outages of this cause.
func keepsLease(c pb.OutageCause) bool {
	return c == pb.OutageCause_OUTAGE_CAUSE_REQUESTS_FAILING || c == pb.OutageCause_OUTAGE_CAUSE_UNREACHABLE
}

// reportService begins or ends an outage that only the gates can see.
func (s *State) reportService(e Env, c *pb.ReportService) *pb.Result {
	g, bad := s.checkedGroup(c.GetGroup())
	switch {
	case bad != nil:
		return bad
	case c.GetCause() != 0 && !keepsLease(c.GetCause()):
		return invalid("outage cause %d cannot be reported", c.GetCause())
	case g.GetPhase() != serving || g.GetEpoch() != c.GetEpoch():
		return groupConflict(g, "the epoch has ended")
	}
	r := s.recorder(g)
	if r == nil || r.SinceUnixMs == 0 {
		return ok()
	}
	if r.Cause == 0 && c.GetCause() != 0 || keepsLease(r.Cause) && c.GetCause() == 0 {
		at := max(e.Wall-measured(c.GetAgoMs()), r.SinceUnixMs)
		r.end(at)
		r.begin(at, c.GetCause())
		r.SeenUnixMs = max(at, e.Wall)
		r.store(g.GetEpoch())
	}
	return ok()
}
