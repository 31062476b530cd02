// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"cmp"
	"slices"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The needs, from the least to the greatest. A greater need takes a GPU from a lesser one, and
// every need above trial makes the spare serve.
const (
	noNeed     = pb.SpareNeed_SPARE_NEED_UNSPECIFIED
	trial      = pb.SpareNeed_SPARE_NEED_TRIAL
	settling   = pb.SpareNeed_SPARE_NEED_SETTLING
	load       = pb.SpareNeed_SPARE_NEED_LOAD
	lostServer = pb.SpareNeed_SPARE_NEED_LOST_SERVER
	noServer   = pb.SpareNeed_SPARE_NEED_NO_SERVER
)

// These needs share the rank of another. Spares of different releases compare needs by number, so
// none can be inserted.
const (
	// racing is a start beside a restart that should end as soon. It takes only GPUs that are free.
	racing = settling
	// planned is for a change that is about to stop one of the group's servers.
	planned = lostServer
)

const (
	// settleTime is how long a spare stays after the server that it replaced is back.
	settleTime = 30 * time.Second
	// maxElapsed limits how much of the time between two decisions counts.
	maxElapsed = 5 * time.Second
)

// Server is one of the group's servers that is not a spare.
type Server struct {
	Node string
	// Down is how long it has not served, or 0 if it does.
	Down time.Duration
	// Starting is set while its process runs and is not up yet.
	Starting bool
	// Restarting is set while its node is starting it or is about to, and expects that to work.
	Restarting bool
	// LastStart is how long its previous start took, or 0. It is set only with Restarting.
	LastStart time.Duration
}

// View is what a spare knows about its cluster.
type View struct {
	// Current is unset without a quorum, and while another spare's first response is pending. The
	// rest may be wrong then.
	Current bool
	Servers []Server
	// Spares are all other spares that respond, of any group.
	Spares []*pb.Spare
	// Queued is set if requests of the group are waiting in a queue.
	Queued bool
	// Running counts the requests at the group's servers.
	Running int
	// Model is the version that a start would load, or nil.
	Model *pb.ModelRef
	// Rollout is set while the group changes that version.
	Rollout bool
	// Enlisted is set if that rollout has told this spare to load the version that it moves to.
	Enlisted bool
}

// Decision is what a spare should do.
type Decision struct {
	// Need is the spare's claim to its GPUs. With any need but noNeed, its server should be awake.
	Need pb.SpareNeed
	// Why explains the need.
	Why string
	// Rival is the other spare with the best claim to one of its GPUs, or nil.
	Rival *pb.Spare
	// Awaited is the node of a server that is starting. It is "" unless all of the group's servers
	// are down.
	Awaited string
}

// Policy makes one spare's decisions. It reads no clock and does no I/O.
type Policy struct {
	// last is the previous decision.
	last Decision
	// decidedAt is the time of the previous call of Decide.
	decidedAt time.Time
	// settlingUntil is when the spare may leave after the server that it replaced is back.
	settlingUntil time.Time
	// recoveredAt is when the need because of a loss last ended.
	recoveredAt time.Time
	// lostAt is when the current such need began, or zero.
	lostAt time.Time

	// queuedFor grows while requests wait, and shrinks while none do.
	queuedFor time.Duration
	// serverCapacity is how many requests each server ran when requests last waited, or 0.
	serverCapacity float64
	// loadUntil is when the need because of load ends.
	loadUntil time.Time
}

// Backoff says which starts a failed start still delays.
type Backoff int

const (
	// NoBackoff delays none.
	NoBackoff Backoff = iota
	// BackoffUnlessOut allows only a start for a group without a server.
	BackoffUnlessOut
	// BackoffUnlessFree allows such a start only on GPUs that no other group needs.
	BackoffUnlessFree
	// FullBackoff delays all.
	FullBackoff
)

// allows reports whether the spare may act on a decision.
func (b Backoff) allows(decision Decision) bool {
	isOut := decision.Need == noServer || decision.Awaited != ""
	switch b {
	case NoBackoff:
		return true
	case BackoffUnlessOut:
		return isOut
	case BackoffUnlessFree:
		return isOut && !servesOrWill(decision.Rival)
	default:
		return false
	}
}

// Decide returns what the spare with the status self should do. Call it about once a second or more
// often.
func (p *Policy) Decide(now time.Time, self *pb.Spare, view View, backoff Backoff) Decision {
	elapsed := min(now.Sub(p.decidedAt), maxElapsed)
	p.decidedAt = now

	// Without a current view, what serves keeps serving, and nothing new begins.
	if !view.Current {
		p.last.Awaited = ""
		// Drop a trial that has not got its GPUs yet.
		hasNotBegun := !self.GetHolds() && !callsForService(p.last.Need)
		if backoff == FullBackoff || hasNotBegun {
			p.last.Need = noNeed
		}
		return p.last
	}

	decision := p.ownNeed(now, elapsed, self, view)

	// The spare gives up its need during a backoff, and for a rival with a better claim.
	decision.Rival = bestRival(self, view.Spares)
	claim := &pb.Spare{Need: decision.Need, Holds: self.GetHolds(), NodeId: self.GetNodeId()}
	yields := decision.Rival != nil && compareClaims(decision.Rival, claim) > 0
	if yields || !backoff.allows(decision) {
		decision.Need = noNeed
		p.loadUntil = time.Time{}
		p.settlingUntil = time.Time{}
	}

	p.last = decision
	return decision
}

// ownNeed returns a decision with the spare's greatest need, without regard to rivals.
func (p *Policy) ownNeed(now time.Time, elapsed time.Duration, self *pb.Spare, view View) Decision {
	ahead := sparesAhead(self, view.Spares)

	// A loss comes first, and explains any queue that there is.
	decision := decideForLoss(self, view.Servers, ahead)
	relapsed := p.trackLoss(now, decision.Need != noNeed)
	if why := plannedChange(self, view); why != "" && decision.Need < planned {
		decision.Need = planned
		decision.Why = why
	}
	if decision.Need != noNeed {
		p.queuedFor = 0
		p.loadUntil = time.Time{}
		// A start is abandoned when the server returns, unless that server keeps failing.
		if self.GetState() == Serving || relapsed {
			p.settlingUntil = now.Add(settleTime)
		}
		return decision
	}

	p.trackLoad(now, elapsed, self, view, ahead)
	switch {
	case now.Before(p.loadUntil):
		decision.Need = load
		decision.Why = "requests have queued"
	case p.isSettling(now, self):
		decision.Need = settling
		decision.Why = "its group's servers have only just returned"
	case self.GetTrialDue() && !view.Rollout:
		decision.Need = trial
		decision.Why = "a trial start"
	}
	return decision
}

// trackLoss records whether the spare is needed for a loss. It reports whether that loss came
// within settleTime after the end of another.
func (p *Policy) trackLoss(now time.Time, lost bool) (relapsed bool) {
	switch {
	case lost && p.lostAt.IsZero():
		p.lostAt = now
	case !lost && !p.lostAt.IsZero():
		p.lostAt = time.Time{}
		p.recoveredAt = now
	}
	return lost && p.lostAt.Sub(p.recoveredAt) < settleTime
}

// plannedChange says which planned change needs the spare, or returns "".
func plannedChange(self *pb.Spare, view View) string {
	switch {
	case view.Enlisted:
		return "a rollout needs it"
	case self.GetReserved():
		return "a planned change needs it"
	}
	return ""
}

// isSettling reports whether a spare keeps serving although the lost server that it replaced is
// back. It stays for settleTime, and beyond that while requests have recently queued.
func (p *Policy) isSettling(now time.Time, self *pb.Spare) bool {
	// These are the needs settling, lostServer and noServer.
	neededForLoss := p.last.Need >= settling && p.last.Need != load
	isBusy := self.GetState() == Serving && p.queuedFor > 0
	return neededForLoss && (now.Before(p.settlingUntil) || isBusy)
}

// bestRival returns the spare with the best claim among those that need or hold one of self's GPUs,
// or nil.
func bestRival(self *pb.Spare, others []*pb.Spare) *pb.Spare {
	var best *pb.Spare
	for _, other := range others {
		hasClaim := other.GetNeed() != noNeed || other.GetHolds()
		if !hasClaim || !Overlap(self, other) {
			continue
		}
		if best == nil || compareClaims(other, best) > 0 {
			best = other
		}
	}
	return best
}

// compareClaims is positive if a has the better claim. At equal need, the GPU stays where it is. If
// neither holds it, the lower node ID wins.
func compareClaims(a, b *pb.Spare) int {
	return cmp.Or(
		cmp.Compare(a.GetNeed(), b.GetNeed()),
		compareBools(a.GetHolds(), b.GetHolds()),
		cmp.Compare(b.GetNodeId(), a.GetNodeId()),
	)
}

// compareBools orders false before true.
func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// sparesAhead returns the group's spares that are to be used before self, in that order. It leaves
// out those whose last start has failed.
func sparesAhead(self *pb.Spare, others []*pb.Spare) []*pb.Spare {
	var ahead []*pb.Spare
	for _, other := range others {
		usable := other.GetGroup() == self.GetGroup() && other.GetFailure() == ""
		if usable && compareOrderOfUse(other, self) < 0 {
			ahead = append(ahead, other)
		}
	}
	slices.SortFunc(ahead, compareOrderOfUse)
	return ahead
}

// compareOrderOfUse is negative if a group uses spare a before spare b. All of its spares compute
// the same order, so they agree without negotiating.
func compareOrderOfUse(a, b *pb.Spare) int {
	return cmp.Or(
		compareBools(b.GetState() == Serving, a.GetState() == Serving), // first, one that serves
		compareBools(servesOrWill(b), servesOrWill(a)),                 // or is about to
		compareBools(a.GetLastStartMs() == 0, b.GetLastStartMs() == 0), // then one that is tested
		cmp.Compare(a.GetRivalNeed(), b.GetRivalNeed()),                // whose GPUs are needed less
		cmp.Compare(a.GetLastStartMs(), b.GetLastStartMs()),            // and that starts faster
		cmp.Compare(a.GetNodeId(), b.GetNodeId()),
	)
}

// callsForService reports whether a need makes a spare serve requests. A trial only starts it.
func callsForService(need pb.SpareNeed) bool { return need > trial }

// servesOrWill reports whether a spare serves its group, or is about to.
func servesOrWill(spare *pb.Spare) bool { return callsForService(spare.GetNeed()) }

// canMeet reports whether another spare can meet a need: it serves or is about to, or it would win
// its GPUs from their rival with that need.
func canMeet(spare *pb.Spare, need pb.SpareNeed) bool {
	return servesOrWill(spare) || spare.GetRivalNeed() < need
}

// fromMillis converts a duration from the API.
func fromMillis(millis uint64) time.Duration {
	return time.Duration(millis) * time.Millisecond //nolint:gosec // a duration
}
