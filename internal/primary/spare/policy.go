// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"cmp"
	"slices"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	noNeed, trial, settling    = pb.SpareNeed_SPARE_NEED_UNSPECIFIED, pb.SpareNeed_SPARE_NEED_TRIAL, pb.SpareNeed_SPARE_NEED_SETTLING
	load, lostServer, noServer = pb.SpareNeed_SPARE_NEED_LOAD, pb.SpareNeed_SPARE_NEED_LOST_SERVER, pb.SpareNeed_SPARE_NEED_NO_SERVER
)

const (
	// A server counts as lost after lastGrace if it was its group's last, and otherwise after
	// grace.
	lastGrace, grace = time.Second, 10 * time.Second
	// settleTime is how long a spare stays after the server that it replaced is back.
	settleTime = 30 * time.Second
	// Requests must have queued for as long as a start takes, within these bounds.
	minQueued, maxQueued = 15 * time.Second, 45 * time.Second
	// A spare that has joined under load stays for minStay, and until it has been unneeded for
	// quietTime.
	minStay, quietTime = 15 * time.Minute, 5 * time.Minute
	// startSlack is how much the times of two starts may differ by chance, besides a part of their
	// length.
	startSlack = 2 * time.Second
)

// Server is one of the group's servers that is no spare.
type Server struct {
	Node string
	// Down is for how long it has not served, or 0 if it does.
	Down time.Duration
	// Restarting is set while its node is starting it. LastStart is how long that took before, or 0.
	Restarting bool
	LastStart  time.Duration
}

// View is what a spare knows of its cluster.
type View struct {
	// Current is unset without a quorum. The rest may be wrong then.
	Current bool
	Servers []Server
	// Spares are all others that respond, of any group.
	Spares []*pb.Spare
	// Queued is set if the group's requests wait for a place, and Running counts those at its
	// servers.
	Queued  bool
	Running int
	// Model is the version that a start would load, or nil. Rollout is set while the group changes
	// it.
	Model   *pb.ModelRef
	Rollout bool
}

// Decision is what a spare should do.
type Decision struct {
	// Need is its claim to its GPUs, and Why explains that. It is to be awake if there is one.
	Need pb.SpareNeed
	Why  string
	// Rival is the other spare with the best claim to one of its GPUs, or nil.
	Rival *pb.Spare
	// Awaited is a server that will be ready sooner than the spare could, while the group has no
	// other.
	Awaited string
}

// Policy makes one spare's decisions. It reads no clock and does no I/O.
type Policy struct {
	last Decision
	at   time.Time
	// queued grows while requests wait, and shrinks while none do.
	queued time.Duration
	// seats is how many requests each server had when they last waited, or 0.
	seats float64
	// Its need lasts until then after a loss, and after load.
	settlingUntil, loadUntil time.Time
}

// Resume is for a spare that is found awake after a reload, and has forgotten why.
func (p *Policy) Resume(now time.Time) {
	p.loadUntil = now.Add(quietTime)
	p.last = Decision{Need: load, Why: "it was awake before its node was reloaded"}
}

// Decide is to be called about once a second or more often. mayStart is unset during the pause
// after a failed start.
func (p *Policy) Decide(now time.Time, self *pb.Spare, v View, mayStart bool) Decision {
	elapsed := min(now.Sub(p.at), 5*time.Second)
	p.at = now
	if !v.Current {
		// What serves keeps serving, and nothing new begins.
		p.last.Awaited = ""
		if !mayStart || !self.GetHolds() && p.last.Need <= trial {
			p.last.Need = noNeed
		}
		return p.last
	}
	var d Decision
	ahead := sparesAhead(self, v.Spares)
	d.Need, d.Why, d.Awaited = needForLoss(self, v.Servers, ahead)
	if d.Need != noNeed {
		p.queued = 0
		p.loadUntil = (time.Time{})
		if self.GetState() == Serving {
			p.settlingUntil = now.Add(settleTime)
		}
	} else if p.needForLoad(now, elapsed, self, v, ahead) {
		d.Need = load
		d.Why = "requests have queued"
	} else if self.GetState() == Serving &&
		p.last.Need >= settling &&
		p.last.Need != load &&
		(now.Before(p.settlingUntil) || p.queued > 0) {
		d.Need = settling
		d.Why = "its group's servers have only just returned"
	} else if self.GetTrialDue() && !v.Rollout {
		d.Need = trial
		d.Why = "a trial start"
	}
	for _, other := range v.Spares {
		if Overlap(self, other) &&
			(other.GetNeed() != noNeed || other.GetHolds()) &&
			(d.Rival == nil || compareClaims(other, d.Rival) > 0) {
			d.Rival = other
		}
	}
	claim := &pb.Spare{Need: d.Need, Holds: self.GetHolds(), NodeId: self.GetNodeId()}
	if !mayStart || d.Rival != nil && compareClaims(d.Rival, claim) > 0 {
		d.Need = noNeed
		p.loadUntil = time.Time{}
		p.settlingUntil = time.Time{}
	}
	p.last = d
	return d
}

// compareClaims is positive if a has the better claim. At equal need, the GPU stays where it is.
func compareClaims(a, b *pb.Spare) int {
	return cmp.Or(cmp.Compare(a.GetNeed(), b.GetNeed()), compareBools(a.GetHolds(), b.GetHolds()),
		cmp.Compare(b.GetNodeId(), a.GetNodeId()))
}

func compareBools(a, b bool) int {
	value := map[bool]int{true: 1}
	return value[a] - value[b]
}

// engaged reports whether a spare serves its group, or is on its way there.
func engaged(s *pb.Spare) bool { return s.GetNeed() > trial }

// sparesAhead returns the group's spares that come before self, in order. All of them compute the
// same order.
func sparesAhead(self *pb.Spare, all []*pb.Spare) (ahead []*pb.Spare) {
	order := func(a, b *pb.Spare) int {
		return cmp.Or(
			compareBools(b.GetState() == Serving, a.GetState() == Serving),
			compareBools(engaged(b), engaged(a)),
			compareBools(a.GetLastStartMs() == 0, b.GetLastStartMs() == 0),
			cmp.Compare(a.GetRivalNeed(), b.GetRivalNeed()),
			cmp.Compare(a.GetLastStartMs(), b.GetLastStartMs()),
			cmp.Compare(a.GetNodeId(), b.GetNodeId()))
	}
	for _, s := range all {
		if s.GetGroup() == self.GetGroup() && s.GetFailure() == "" && order(s, self) < 0 {
			ahead = append(ahead, s)
		}
	}
	slices.SortFunc(ahead, order)
	return ahead
}

// comes reports whether another spare can answer a need.
func comes(s *pb.Spare, need pb.SpareNeed) bool { return engaged(s) || s.GetRivalNeed() < need }

// needForLoss returns what is left of the group's losses once the spares ahead have answered them.
func needForLoss(self *pb.Spare, servers []Server, ahead []*pb.Spare) (need pb.SpareNeed, why, awaited string) {
	ownStart := time.Duration(self.GetLastStartMs()) * time.Millisecond //nolint:gosec // a duration
	patience, left := lastGrace, 0
	if slices.ContainsFunc(servers, func(s Server) bool { return s.Down == 0 }) {
		patience = grace
	}
	var lost []string
	for _, s := range servers {
		switch {
		case s.Down == 0:
			left++
		case engaged(self) || self.GetState() == Leaving: // it stays until that server is well
			lost = append(lost, s.Node)
		case s.Down < patience:
			left++
		case s.Restarting && s.readySooner(ownStart):
			left++
			if patience == lastGrace {
				awaited = s.Node
			}
		default:
			lost = append(lost, s.Node)
		}
	}
	missing := len(lost)
	current := func() pb.SpareNeed {
		if left == 0 {
			return noServer
		}
		if missing > 0 {
			return lostServer
		}
		return noNeed
	}
	for _, s := range ahead {
		if need := current(); need != noNeed && comes(s, need) {
			left++
			missing--
		}
	}
	need = current()
	if len(lost) == 0 {
		return need, "its group has no other server", awaited
	}
	return need, "it replaces " + lost[max(0, len(lost)-max(1, missing))], awaited
}

// readySooner reports whether a restart is on time, and would end before a spare's start or about
// then.
func (s Server) readySooner(spareStart time.Duration) bool {
	usual := cmp.Or(s.LastStart, spareStart)
	if usual == 0 { // a new fleet, where the spare's trial comes first
		return true
	}
	return s.Down < usual+usual/2+2*startSlack && usual-s.Down < spareStart+spareStart/5+startSlack
}

// needForLoad reports whether the group is too busy for its servers and the spares ahead.
func (p *Policy) needForLoad(now time.Time, elapsed time.Duration, self *pb.Spare, v View, ahead []*pb.Spare) bool {
	others := len(v.Servers)
	first := true
	helpComes := false
	for _, s := range ahead {
		if s.GetState() == Serving {
			others++
		} else if comes(s, load) {
			first = false
			helpComes = helpComes || engaged(s)
		}
	}
	//nolint:gosec // a duration
	threshold := min(max(time.Duration(self.GetLastStartMs())*time.Millisecond, minQueued), maxQueued)
	switch {
	case helpComes:
		p.queued = 0
	case v.Queued:
		p.queued = min(p.queued+elapsed, threshold)
		serving := others
		if self.GetState() == Serving {
			serving++
		}
		p.seats = float64(v.Running) / float64(max(1, serving))
	default:
		p.queued = max(p.queued-elapsed, 0)
	}
	switch {
	case now.Before(p.loadUntil):
		quiet := now.Add(quietTime)
		if quiet.After(p.loadUntil) && (v.Queued || p.seats > 0 && float64(v.Running) > p.seats*float64(others)) {
			p.loadUntil = quiet
		}
	case first && p.queued == threshold:
		p.loadUntil = now.Add(minStay)
	}
	return now.Before(p.loadUntil)
}
