// SPDX-License-Identifier: Apache-2.0

package state

import (
	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	vacant  = pb.GroupPhase_GROUP_PHASE_VACANT
	granted = pb.GroupPhase_GROUP_PHASE_GRANTED
	serving = pb.GroupPhase_GROUP_PHASE_SERVING

	outcomePending = pb.TransitionOutcome_TRANSITION_OUTCOME_PENDING
	outcomeServing = pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING
	outcomeFailed  = pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED
)

// groupConflict says what a compare-and-set on a group found.
func groupConflict(g *pb.Group, why string) *pb.Result {
	r := conflict("group/"+g.GetName(), g.GetRevision(), why)
	r.Epoch = g.GetEpoch()
	r.Holder = g.GetHolder()
	return r
}

func noGroup(name string) *pb.Result { return notFound("group %q", name) }

// checkedGroup returns the group that a command names. It refuses a bad name first, then the first
// of the command's other checks that failed, then a group that does not exist.
func (s *State) checkedGroup(name string, checks ...*pb.Result) (*pb.Group, *pb.Result) {
	if bad := firstBad(checkGroup(name), firstBad(checks...)); bad != nil {
		return nil, bad
	}
	if g := s.group(name); g != nil {
		return g, nil
	}
	return nil, noGroup(name)
}

// holds reports whether the node holds the group's lease under the epoch.
func holds(g *pb.Group, holder string, epoch uint64) bool {
	return g != nil && g.GetPhase() != vacant && g.GetEpoch() == epoch && g.GetHolder() == holder && holder != ""
}

// storeGroup writes a group that nobody else refers to, with the transition
// that goes with the change, which may be nil.
func (s *State) storeGroup(e Env, g *pb.Group, t *pb.Transition) {
	g.Revision = s.next()
	s.put(TableGroups, g.GetName(), g)
	s.storeTransition(t)
	s.change(e, Event{Group: g, Transition: t})
}

func (s *State) storeTransition(t *pb.Transition) {
	if t == nil {
		return
	}
	s.put(TableHistory, NumberKey(t.GetGroup(), t.GetNumber()), t)
	if t.GetNumber() > hastate.MaxHistory {
		s.del(TableHistory, NumberKey(t.GetGroup(), t.GetNumber()-hastate.MaxHistory))
	}
}

// endPending ends the newest transition of a group if it has not ended. It
// returns nil if there is nothing to end.
func (s *State) endPending(e Env, g *pb.Group, outcome pb.TransitionOutcome, detail string) *pb.Transition {
	t := s.transition(g.GetName(), g.GetTransitions())
	if t.GetOutcome() != outcomePending || t.GetEpoch() != g.GetEpoch() {
		return nil
	}
	t = clone(t)
	t.Outcome = outcome
	t.EndedUnixMs = e.Wall
	t.Detail = detail
	return t
}

// grant makes a holder. The compare-and-set on epoch and last_renew is what
// lets a racing renewal win: the leader has decided on what it had seen.
func (s *State) grant(e Env, c *pb.Grant) *pb.Result {
	g, bad := s.checkedGroup(
		c.GetGroup(),
		checkNode(c.GetHolder()),
		checkLeaseTTL(c.GetTtlMs()),
		checkKind(c.GetKind()),
		checkReason(c.GetReason()),
		checkText("detected_by", c.GetDetectedBy(), hastate.MaxTextBytes),
	)
	switch {
	case bad != nil:
		return bad
	case g.GetEpoch() != c.GetIfEpoch():
		return groupConflict(g, "the group has another epoch")
	case g.GetLastRenew() != c.GetIfLastRenew():
		return groupConflict(g, "the lease was renewed")
	case c.GetKind() == pb.TransitionKind_TRANSITION_KIND_FAILOVER &&
		(g.GetPaused() || g.GetHeld()) &&
		c.GetHolder() != lastHolder(g):
		// It was decided before the pause: that changes neither epoch nor last_renew.
		return groupConflict(g, "automatic failover is paused or held")
	}
	t := &pb.Transition{
		Kind: c.GetKind(), Reason: c.GetReason(), DetectedBy: c.GetDetectedBy(),
		DetectMs: c.GetDetectMs(), GrantMs: c.GetGrantMs(),
	}
	if t.GetReason() == "" {
		t.Reason = g.GetReleaseReason()
	}
	if g.GetPhase() == vacant && t.GetDetectMs() == 0 {
		t.DetectMs = g.GetReleaseDetectMs()
	}
	if g.GetPhase() == vacant && t.GetDetectedBy() == "" {
		t.DetectedBy = g.GetLastHolder()
	}
	s.trackLoss(e, g, loss{
		cause:    causeNodeLost,
		agoMs:    c.GetDetectMs() + c.GetGrantMs(),
		expired:  true,
		epoch:    e.Index,
		grant:    c,
		evidence: c.GetEvidence(),
	})
	return s.startEpoch(e, g, t, c.GetHolder(), c.GetTtlMs(), c.GetNomination(), c.GetClusterFault())
}

// lastHolder is who holds the group, or held it last.
func lastHolder(g *pb.Group) string {
	if g.GetHolder() != "" {
		return g.GetHolder()
	}
	return g.GetLastHolder()
}

// handover is the fenced holder's own release and the grant to the target.
func (s *State) handover(e Env, c *pb.Handover) *pb.Result {
	g, bad := s.checkedGroup(c.GetGroup(), checkNode(c.GetTo()), checkLeaseTTL(c.GetTtlMs()), checkKind(c.GetKind()),
		checkReason(c.GetReason()), checkText("detected_by", c.GetDetectedBy(), hastate.MaxTextBytes))
	switch {
	case bad != nil:
		return bad
	case !holds(g, c.GetFrom(), c.GetIfEpoch()):
		return groupConflict(g, "the group has another holder or epoch")
	}
	t := &pb.Transition{
		Kind:       c.GetKind(),
		Reason:     c.GetReason(),
		DetectedBy: c.GetDetectedBy(),
		GrantMs:    c.GetGrantMs(),
	}
	if t.GetDetectedBy() == "" {
		t.DetectedBy = "operator"
	}
	s.trackLoss(e, g, loss{cause: causeSwitchover, agoMs: c.GetGrantMs(), epoch: e.Index, evidence: c.GetEvidence()})
	return s.startEpoch(e, g, t, c.GetTo(), c.GetTtlMs(), c.GetNomination(), false)
}

// startEpoch makes the holder of a new epoch, which is the entry's log index.
func (s *State) startEpoch(
	e Env,
	g *pb.Group,
	t *pb.Transition,
	to string,
	ttlMs uint32,
	nomination uint64,
	clusterFault bool,
) *pb.Result {
	// Two grants of one group in one entry would be one epoch with two holders.
	if e.Index <= g.GetEpoch() {
		return groupConflict(g, "the group was granted in this entry")
	}
	if failed := s.endPending(e, g, outcomeFailed, "lost before it served"); failed != nil {
		s.next()
		s.storeTransition(failed)
		s.change(e, Event{Group: g, Transition: failed})
	}
	n := clone(g)
	n.Phase = granted
	n.Holder = to
	n.Epoch = e.Index
	n.LastRenew = e.Index
	n.TtlMs = ttlMs
	n.Nomination = nomination
	n.Revoked = false
	n.LastHolder = ""
	n.ReleaseReason = ""
	n.ReleasedUnixMs = 0
	n.ReleaseDetectMs = 0
	n.Transitions++
	t.Group = n.GetName()
	t.Number = n.GetTransitions()
	t.Outcome = outcomePending
	t.From = lastHolder(g)
	t.To = to
	t.EpochBefore = g.GetEpoch()
	t.Epoch = e.Index
	if cause.Of(g.GetReleaseReason()) == cause.Recovered { // the epoch of a recovery had no holder
		t.EpochBefore = s.transition(g.GetName(), g.GetTransitions()).GetEpoch()
	}
	t.GrantedUnixMs = e.Wall
	s.markDrill(g, t)
	switch t.GetKind() {
	case pb.TransitionKind_TRANSITION_KIND_FAILOVER, pb.TransitionKind_TRANSITION_KIND_FORCED:
		if clusterFault || s.inDrill(g) {
			break // neither may bring the group closer to a hold
		}
		n.FailoversSinceCalm++
		if m := n.GetPolicy().GetMaxFailovers(); m > 0 && n.GetFailoversSinceCalm() >= m {
			n.Held = true
		}
	}
	s.storeGroup(e, n, t)
	res := ok()
	res.Epoch = e.Index
	res.Holder = to
	return res
}

// renew moves last_renew of each lease that the node still holds. It changes no
// revision.
func (s *State) renew(e Env, c *pb.RenewBatch) *pb.Result {
	if bad := checkNode(c.GetHolder()); bad != nil {
		return bad
	}
	if n := len(c.GetItems()); n > hastate.MaxGroups {
		return overLimit("renewals of a batch", hastate.MaxGroups, uint64(n))
	}
	res := ok()
	for _, it := range c.GetItems() {
		g := s.group(it.GetGroup())
		if !holds(g, c.GetHolder(), it.GetEpoch()) || g.GetRevoked() {
			res.Refused = append(res.Refused, &pb.RenewRefusal{
				Group:       it.GetGroup(),
				NewestEpoch: g.GetEpoch(),
				Holder:      g.GetHolder(),
			})
			continue
		}
		n := clone(g)
		n.LastRenew = e.Index
		s.put(TableGroups, n.GetName(), n)
		s.trackPause(e, g, it)
		if it.GetAfterFailsafe() {
			s.trackFailsafe(e, g)
		}
		s.trackRenewal(e, g)
		s.Renewed = true
	}
	return res
}

// release ends the holder's own lease.
func (s *State) release(e Env, c *pb.Release) *pb.Result {
	g, bad := s.checkedGroup(c.GetGroup(), checkNode(c.GetHolder()), checkReason(c.GetReason()))
	if bad != nil {
		return bad
	}
	if !holds(g, c.GetHolder(), c.GetEpoch()) {
		return fenced(g, "the lease is not the holder's any more")
	}
	detail := "released before it served: " + c.GetReason()
	if c.GetPromoteFailed() {
		// The holder says so, too. Whoever shows it leaves that out, not this: nodes of two
		// versions would not have the same state.
		detail = "promotion failed: " + c.GetReason()
	}
	s.trackLoss(e, g, loss{
		cause:    releaseCause(c.GetReason()),
		agoMs:    c.GetDetectMs(),
		epoch:    g.GetEpoch(),
		evidence: c.GetEvidence(),
	})
	t := s.endPending(e, g, outcomeFailed, detail)
	n := clone(g)
	n.LastHolder = g.GetHolder()
	n.Holder = ""
	n.Phase = vacant
	n.Revoked = false
	n.Nomination = 0
	n.ReleaseReason = c.GetReason()
	n.ReleasedUnixMs = e.Wall
	n.ReleaseDetectMs = c.GetDetectMs()
	s.storeGroup(e, n, t)
	return ok()
}

// revoke lets the lease of an epoch run out.
func (s *State) revoke(e Env, c *pb.Revoke) *pb.Result {
	g, bad := s.checkedGroup(c.GetGroup(), checkReason(c.GetReason()))
	switch {
	case bad != nil:
		return bad
	case g.GetEpoch() != c.GetIfEpoch():
		return groupConflict(g, "the group has another epoch")
	case g.GetPhase() == vacant || g.GetRevoked():
		return ok() // Nobody can renew it.
	}
	n := clone(g)
	n.Revoked = true
	n.ReleaseReason = c.GetReason()
	n.ReleasedUnixMs = e.Wall
	s.storeGroup(e, n, nil)
	return ok()
}

// serving says that the promotion succeeded.
func (s *State) serving(e Env, c *pb.Serving) *pb.Result {
	g, bad := s.checkedGroup(c.GetGroup(), checkNode(c.GetHolder()), checkModelText(c.GetModel()))
	switch {
	case bad != nil:
		return bad
	case !holds(g, c.GetHolder(), c.GetEpoch()):
		return fenced(g, "the lease is not the holder's any more")
	case g.GetPhase() == serving:
		return ok()
	}
	t := s.endPending(e, g, outcomeServing, "")
	if t != nil {
		// Not from the stamps: the wall clocks of two leaders may be hours apart.
		t.PromoteMs = c.GetPromoteMs()
		t.ServeMs = c.GetServeMs()
	}
	n := clone(g)
	n.Phase = serving
	s.storeGroup(e, n, t)
	s.trackServing(e, g, c.GetPromoteMs()+c.GetServeMs())
	s.serves(e, c)
	return ok()
}

// serves notes the model that the promoted instance has answered with.
func (s *State) serves(e Env, c *pb.Serving) {
	in := s.instance(c.GetGroup(), c.GetHolder())
	if in == nil || c.GetModel() == nil || sameModel(in.GetModel(), c.GetModel()) {
		return
	}
	in = clone(in)
	in.Model = c.GetModel()
	s.storeInstance(e, in)
}
