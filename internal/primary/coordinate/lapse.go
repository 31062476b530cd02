// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"slices"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// A holder whose lease lapses after maxRegrants regrants within regrantWindow, although the
	// cluster has a leader, yields to another instance.
	maxRegrants   = 2
	regrantWindow = time.Minute
	// holdTimeout is how long a held group waits for its last holder before it fails over anyway.
	// It is less than the time for which gates hold requests by default.
	holdTimeout = 20 * time.Second
)

// renewedAt is the latest time at which the lease of g may have been renewed.
func (c *Coordinator) renewedAt(g *pb.Group) clock.Instant {
	return max(c.storedAt(g.GetLastRenew()), c.cfg.Promises.WaitFrom(g.GetName()))
}

// lapsedWithoutLeader reports whether the lease of g was over before this leader could renew it.
func (c *Coordinator) lapsedWithoutLeader(g *pb.Group) bool {
	return c.born > c.renewedAt(g).Add(time.Duration(g.GetTtlMs())*time.Millisecond)
}

// holdTimedOut reports whether a held group has been without a primary for holdTimeout.
func (c *Coordinator) holdTimedOut(g *pb.Group) bool {
	return g.GetHeld() && c.cfg.Clock.Now().Sub(c.renewedAt(g)) > holdTimeout
}

// afterLapse adjusts an automatic choice if the lease of g ended only for lack of renewals. The
// last holder then comes first: its cache is warm, and its paused responses can continue. wait is
// set while that node may still be reconnecting after an outage of the whole cluster.
func (c *Coordinator) afterLapse(g *pb.Group, candidates []election.Candidate, ch choice) (_ choice, wait bool) {
	if !ch.automatic || ch.last != "" || releasedOnPurpose(g) {
		return ch, false
	}
	released := g.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT
	outage := c.lapsedWithoutLeader(g)
	last := election.LastHolder(g)
	i := slices.IndexFunc(candidates, func(cand election.Candidate) bool { return cand.NodeID == last })

	// What the grant will record about the lapse.
	healthy := i >= 0 && isWellApartFromLapse(candidates[i])
	neverRestarted := healthy && candidates[i].RunsSince <= c.cfg.StoredAt(g.GetLastRenew())
	ch.clusterFault = released || outage || healthy
	ch.holderSurvived = released || neverRestarted

	// Where the last holder stands among the candidates.
	if i < 0 {
		return ch, outage && c.cfg.Clock.Now().Sub(c.born) < c.cfg.Profile.Lease
	}
	hasServed := c.transition(g).GetOutcome() == pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING
	if !healthy || !hasServed || candidates[i].Impaired != "" {
		return ch, false
	}
	if !outage && c.keepsLapsing(g) {
		ch.last = last
	} else {
		ch.first = last
	}
	return ch, false
}

// isWellApartFromLapse reports whether a candidate is ready, and has had no trouble but its lease's end.
func isWellApartFromLapse(cand election.Candidate) bool {
	return cand.State == pb.InstanceState_INSTANCE_STATE_READY &&
		(cand.AilingSince == 0 || cause.Of(cand.Reason) == cause.NotRenewed)
}

// releasedOnPurpose reports whether the holder of g gave it up for another cause than missed renewals.
func releasedOnPurpose(g *pb.Group) bool {
	return g.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT && cause.Of(g.GetReleaseReason()) != cause.NotRenewed
}

func (c *Coordinator) keepsLapsing(g *pb.Group) bool {
	recent := c.cfg.State.History(g.GetName(), maxRegrants)
	return len(recent) == maxRegrants && !slices.ContainsFunc(recent, func(t *pb.Transition) bool {
		at := c.storedAt(t.GetEpoch())
		return t.GetKind() != pb.TransitionKind_TRANSITION_KIND_REGRANT ||
			t.GetReason() == cause.ReloadingText ||
			at < c.born ||
			c.cfg.Clock.Now().Sub(at) > regrantWindow
	})
}

// merelyLapsed reports whether g was neither revoked nor given up on purpose.
func merelyLapsed(g *pb.Group) bool {
	return !g.GetRevoked() && !releasedOnPurpose(g)
}
