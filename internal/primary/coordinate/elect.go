// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/eligibility"
	"github.com/hastate/hastate/internal/state/cause"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// errMoved: the group's record is not the one that was looked at any more.
var errMoved = errors.New("the group changed concurrently")

// noneError: nobody can or wants to be primary.
type noneError struct{ refusals []election.Refusal }

func (e *noneError) Error() string {
	if len(e.refusals) == 0 {
		return "no node with an instance in the group responds"
	}
	var parts []string
	for _, r := range e.refusals {
		parts = append(parts, r.NodeID+": "+r.Reason)
	}
	return strings.Join(parts, "; ")
}

// choice says how a primary is looked for.
type choice struct {
	want election.Want
	// only restricts the choice to one node, unless it is empty.
	only string
	// never leaves one node out.
	never string
	// first puts one node first if it is READY.
	first string
	// last is the node for election.PutLast.
	last string
	// force also takes what is not hot.
	force bool
	// lastResort also takes impaired instances.
	lastResort bool
	// regrant: a grant to first gives back what it had before the order.
	regrant bool
	// patient waits for a lease however long it runs.
	patient bool
	// reason is for the history. If it is empty, what Decide says is recorded.
	reason string
	// by is for the history too. If it is empty, the node that noticed is recorded.
	by string
	// since is when an operator has asked for it: a group that had no holder before has waited for
	// that; 0: nobody has.
	since clock.Instant
	// ailing is since when the holder has been in trouble, by its own account; 0: not known.
	ailing clock.Instant
	// automatic is set if no order is being carried out.
	automatic bool
	// clusterFault is that of the Grant.
	clusterFault bool
	// holderSurvived is that of the Grant.
	holderSurvived bool
}

// after is the choice when who was asked for, or came first, has had its turn: that somebody serves
// counts for more than who.
func (ch choice) after(failed error) choice {
	if ch.regrant {
		return ch
	}
	switch {
	case ch.only != "":
		why := strings.TrimPrefix(hastate.Reason(failed), ch.only+": ")
		ch.reason = input.RecordText(fmt.Sprintf("%s; %s could not take over: %s", ch.reason, ch.only, why))
		ch.last = ch.only
		ch.only = ""
	case ch.never != "":
		ch.last = ch.never
		ch.never = ""
	}
	ch.first = ""
	return ch
}

// lookFor is the attempt to find a primary for a group without an operator.
func (c *Coordinator) lookFor(ctx context.Context, g *pb.Group) error {
	ch := choice{last: movedAwayFrom(g), automatic: true}
	if (g.GetPaused() || g.GetHeld()) && cause.Of(g.GetReleaseReason()).ByOperator() {
		// A pause is for failovers that nobody has ordered.
		ch.want = election.WantForced
		ch.reason = g.GetReleaseReason()
	}
	_, err := c.elect(ctx, g, ch)
	return err
}

// movedAwayFrom is the last holder if a former leader was asked to move the group away from it, and
// did not get to grant it; else empty.
func movedAwayFrom(g *pb.Group) string {
	why := cause.Of(g.GetReleaseReason())
	if g.GetRevoked() || why.ByOperator() || why.Interrupted() {
		return election.LastHolder(g)
	}
	return ""
}

// elect grants the group, whose record is g, to the best candidate as soon as
// that is allowed, and returns the new epoch. errMoved if the lease was
// renewed or somebody else granted it.
func (c *Coordinator) elect(ctx context.Context, g *pb.Group, ch choice) (uint64, error) {
	// The answers are asked for while the lease runs out; consent is not: what it
	// gives is counted from the answer.
	candidates := c.canvassFor(ctx, g, ch)
	g, d, err := c.awaitLease(ctx, g, ch)
	if err != nil {
		return 0, err
	}
	decided := c.cfg.Clock.Now()
	if g.GetPhase() != pb.GroupPhase_GROUP_PHASE_VACANT && ch.want == election.WantNone {
		d.Reason += c.explainExpiry(g, candidates)
	}
	ch.ailing = ailingSince(g.GetHolder(), candidates)
	ch, reconnects := c.afterLapse(g, candidates, ch)
	ch, reloads := c.afterReload(g, candidates, ch)
	if reconnects || reloads {
		return 0, cmp.Or(retry.Sleep(ctx, firstRetry), errMoved)
	}
	if d.OnlyLastHolder {
		ch.only = election.LastHolder(g)
	}
	ch.lastResort = true
	ranked, refusals := c.rank(g, candidates, ch)
	if ch.first == "" {
		demoteFailedGrants(ranked, c.cfg.State.History(g.GetName(), grantHistory))
		c.preferLastModel(g, ranked)
	}
	for _, cand := range ranked {
		to, number, err := c.ask(ctx, g, cand, ch)
		if err != nil {
			if ctx.Err() != nil {
				return 0, ctx.Err()
			}
			refusals = append(refusals, election.Refusal{NodeID: cand.NodeID, Reason: hastate.Reason(err)})
			continue
		}
		return c.grant(ctx, g, ch, d, to, number, decided)
	}
	if d.OnlyLastHolder {
		return 0, fmt.Errorf("%s: %w", onlyLast(g), &noneError{refusals: refusals})
	}
	return 0, &noneError{refusals: refusals}
}

// onlyLast says why nobody but the last holder may have a group, and what to do.
func onlyLast(g *pb.Group) string {
	why := "automatic failover is paused"
	if g.GetHeld() {
		why = "the group is held after repeated failovers (investigate the cause)"
	}
	return fmt.Sprintf("%s, so only %s may become primary again: resume the group, or use failover --force",
		why, election.LastHolder(g))
}

// awaitLease waits until the group may be granted and returns it as it is then.
func (c *Coordinator) awaitLease(ctx context.Context, was *pb.Group, ch choice) (*pb.Group, election.Decision, error) {
	promised := c.cfg.Promises.GivenAt(was.GetName())
	for {
		changed := c.cfg.State.Changed()
		g, ok := c.cfg.State.Group(was.GetName())
		if !ok || g.GetEpoch() != was.GetEpoch() {
			return nil, election.Decision{}, errMoved
		}
		if (g.GetLastRenew() != was.GetLastRenew() || c.cfg.Promises.GivenAt(g.GetName()) != promised) && !ch.patient {
			return nil, election.Decision{}, errMoved
		}
		d := c.decide(g, 0, ch.want)
		switch {
		case d.Do == election.Elect:
			return g, d, nil
		case d.Left == 0:
			return nil, d, fmt.Errorf("%w: %s", errMoved, d.Reason)
		}
		if err := waitFor(ctx, changed, d.Left); err != nil {
			return nil, d, err
		}
	}
}

// grant proposes the Grant of g, whose candidate has consented, and tells it.
func (c *Coordinator) grant(
	ctx context.Context,
	g *pb.Group,
	ch choice,
	d election.Decision,
	to string,
	number uint64,
	decided clock.Instant,
) (uint64, error) {
	reason := ch.reason
	by := ch.by
	kind := election.KindOf(g, to, ch.want)
	if reason == "" {
		reason = d.Reason
	}
	since := c.unheldSince(g, ch.since, decided)
	detect := time.Duration(0)
	if g.GetPhase() != pb.GroupPhase_GROUP_PHASE_VACANT {
		since = decided
		detect = decided.Sub(min(
			max(c.cfg.StoredAt(g.GetLastRenew()), c.cfg.Promises.GivenAt(g.GetName())),
			c.drainsSince(g),
		))
		if ch.ailing != 0 { // it went on renewing until it was sure
			detect = max(detect, decided.Sub(ch.ailing))
		}
	}
	if by == "" {
		by = c.cfg.NodeID
		if g.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT && g.GetLastHolder() != "" {
			by = g.GetLastHolder()
		}
	}
	if ch.regrant {
		kind = pb.TransitionKind_TRANSITION_KIND_FAILOVER
		if to == ch.first {
			kind = pb.TransitionKind_TRANSITION_KIND_REGRANT
		}
	}
	failoverBarred := kind == pb.TransitionKind_TRANSITION_KIND_FAILOVER && (g.GetPaused() || g.GetHeld())
	switchoverBarred := kind == pb.TransitionKind_TRANSITION_KIND_SWITCHOVER && g.GetPaused()
	if failoverBarred || switchoverBarred {
		// The state machine takes no automatic failover now; an order led to this one, or nobody
		// has served.
		kind = pb.TransitionKind_TRANSITION_KIND_FORCED
		if ch.want == election.WantNone && c.holdTimedOut(g) {
			reason += fmt.Sprintf("; the group is held, but the last holder did not return within %v", holdTimeout)
		} else if ch.want == election.WantNone {
			reason += "; the group is held, but the last holder never served after its grant"
		}
	}
	// A pause changes neither epoch nor last_renew. The state machine refuses a failover that was
	// decided before one, but neither what follows a planned stop nor a forced one, because stored
	// logs must replay as they were applied.
	latest, _ := c.cfg.State.Group(g.GetName())
	barred := latest.GetPaused() || (latest.GetHeld() && !g.GetHeld())
	if ch.want == election.WantNone && kind != pb.TransitionKind_TRANSITION_KIND_REGRANT && barred {
		return 0, fmt.Errorf("%w: the group is now paused or held", errMoved)
	}
	if !c.cfg.Promises.Close(g) {
		return 0, fmt.Errorf("%w: the lease got a failsafe renewal", errMoved)
	}
	now := c.cfg.Clock.Now()
	reason += c.outage(g, detect+now.Sub(since), time.Now())
	cmd := &pb.Grant{
		Group: g.GetName(), Holder: to, TtlMs: c.ttlMS(g), IfEpoch: g.GetEpoch(), IfLastRenew: g.GetLastRenew(),
		Nomination: number, Kind: kind, Reason: input.RecordText(reason), DetectedBy: by,
		DetectMs: clock.Millis(detect), GrantMs: clock.Millis(now.Sub(since)),
	}
	if c.cfg.FeatureLevel != nil && c.cfg.FeatureLevel() >= feature.Level3 {
		cmd.ClusterFault = ch.clusterFault
		cmd.HolderSurvived = ch.holderSurvived
		cmd.LeaderAgeMs = max(1, clock.Millis(now.Sub(c.born)))
	}
	epoch, err := c.propose(ctx, g, number, &pb.Command{Op: &pb.Command_Grant{Grant: cmd}})
	if err != nil {
		return 0, err
	}
	c.log.Info("granted", "group", g.GetName(), "to", to, "epoch", epoch, "kind", kindWord(kind), "reason", reason)
	c.tell(ctx, g, to, number, epoch)
	return epoch, nil
}

// unheldSince is from when on the time of a grant counts for a group without a holder. The state
// machine adds for how long nobody had served when the holder released it. An order may have come
// before that: what both would count, it does not.
func (c *Coordinator) unheldSince(g *pb.Group, ordered, now clock.Instant) clock.Instant {
	c.mu.Lock()
	defer c.mu.Unlock()
	since := c.standing(g.GetName()).vacantSince(g, now)
	if ordered == 0 {
		return since
	}
	before := time.Duration(g.GetReleaseDetectMs()) * time.Millisecond //nolint:gosec // a duration
	return max(ordered, min(since, ordered.Add(before)))
}

// propose brings a Grant or Handover of g to the log and returns the new epoch;
// errMoved if the compare-and-set found another record. If the outcome is unknown
// it looks for a while whether the grant with that nomination shows up.
func (c *Coordinator) propose(ctx context.Context, g *pb.Group, number uint64, cmd *pb.Command) (uint64, error) {
	if err := ctx.Err(); err != nil { // a former leader must not have its decision forwarded
		return 0, err
	}
	// Later than this the candidate's lease would be over before it began.
	limited, cancel := context.WithTimeout(ctx, time.Duration(c.ttlMS(g))*time.Millisecond)
	defer cancel()
	res, err := c.cfg.Proposer.Propose(limited, cmd)
	if err == nil {
		switch res.GetCode() {
		case pb.ResultCode_RESULT_CODE_OK:
			if epoch := res.GetEpoch(); epoch != 0 {
				return epoch, nil
			}
			return res.GetIndex(), nil
		case pb.ResultCode_RESULT_CODE_CONFLICT, pb.ResultCode_RESULT_CODE_FENCED:
			return 0, fmt.Errorf("%w: %s", errMoved, res.GetMessage())
		}
		return 0, hastate.FromResult(res, g.GetName(), g.GetEpoch())
	}
	err = fmt.Errorf("propose for group %q: %w", g.GetName(), err)
	limited, cancel = context.WithTimeout(ctx, c.cfg.Profile.Heartbeat)
	defer cancel()
	for {
		changed := c.cfg.State.Changed()
		if now, _ := c.cfg.State.Group(g.GetName()); now.GetEpoch() > g.GetEpoch() {
			if now.GetNomination() != number {
				return 0, fmt.Errorf("%w: epoch %d was granted to %s", errMoved, now.GetEpoch(), now.GetHolder())
			}
			return now.GetEpoch(), nil
		}
		if waitFor(limited, changed, maxSleep) != nil {
			return 0, err
		}
	}
}

// tell brings the committed grant to its holder sooner than its log does.
func (c *Coordinator) tell(ctx context.Context, was *pb.Group, to string, number, epoch uint64) {
	g, ok := c.cfg.State.Group(was.GetName())
	if !ok || g.GetEpoch() != epoch {
		g = proto.Clone(was).(*pb.Group)
		g.Phase = pb.GroupPhase_GROUP_PHASE_GRANTED
		g.Holder = to
		g.Epoch = epoch
		g.LastRenew = epoch
		g.TtlMs = c.ttlMS(was)
		g.Nomination = number
		g.Revoked = false
	}
	err := c.call(ctx, c.cfg.Profile.Heartbeat, func(ctx context.Context) error {
		_, err := c.cfg.Peers.Granted(ctx, to, &peerpb.GrantedRequest{Group: g})
		return err
	})
	if err != nil {
		c.log.Debug("cannot notify the new holder of its grant; it will find the grant in its log",
			"group", g.GetName(),
			"peer", to,
			"error", err)
	}
}

// rank orders the candidates that the choice allows.
func (c *Coordinator) rank(
	g *pb.Group,
	candidates []election.Candidate,
	ch choice,
) ([]election.Candidate, []election.Refusal) {
	applied, _ := c.cfg.State.Applied()
	r, _ := c.cfg.State.Rollout(g.GetName())
	preference := eligibility.Preference(g, r, applied)
	preference.Only = ch.only
	preference.Force = ch.force
	preference.LastResort = ch.lastResort
	candidates = slices.DeleteFunc(slices.Clone(candidates), func(cand election.Candidate) bool {
		return ch.never != "" && cand.NodeID == ch.never
	})
	ranked, refusals := election.Rank(c.offSite(g).Mark(candidates), preference)
	if ch.only != "" { // why the others are not the one that was asked for is no news
		refusals = slices.DeleteFunc(refusals, func(r election.Refusal) bool { return r.NodeID != ch.only })
		if len(ranked)+len(refusals) == 0 {
			refusals = []election.Refusal{{NodeID: ch.only, Reason: "its node does not respond"}}
		}
	}
	ranked = election.PutLast(ranked, ch.last)
	c.preferLastModel(g, ranked)
	i := slices.IndexFunc(ranked, func(cand election.Candidate) bool {
		return cand.NodeID == ch.first && cand.State == pb.InstanceState_INSTANCE_STATE_READY
	})
	if i > 0 {
		first := ranked[i]
		ranked = slices.Insert(slices.Delete(ranked, i, i+1), 0, first)
	}
	return ranked, refusals
}

// number is that of a new nomination. None is given out twice, or a late consent
// or grant of an earlier nomination would be taken for that of a later one: a term
// has one leader, and all coordinators of that node count on with one counter; one
// of them may follow another in the same term. A node that was started anew counts
// from 0, but it leads in a new term: Raft keeps the term on disk and raises it
// before it stands for election. (2^32 nominations do not fit into a term.)
func (c *Coordinator) number() uint64 {
	return c.cfg.Term<<32 | uint64(c.cfg.Nominations.Add(1))
}

// nominate asks a candidate for its consent and returns the nomination's number.
func (c *Coordinator) nominate(
	ctx context.Context,
	g *pb.Group,
	cand election.Candidate,
	force, prepare bool,
) (uint64, error) {
	req := &peerpb.NominateRequest{
		Group: g.GetName(), Nomination: c.number(), TtlMs: c.ttlMS(g), Epoch: g.GetEpoch(),
		Force: force, Prepare: prepare, AfterLapse: !force && merelyLapsed(g),
	}
	var r *peerpb.NominateResponse
	ask := func(ctx context.Context) (err error) {
		r, err = c.cfg.Peers.Nominate(ctx, cand.NodeID, req)
		return err
	}
	call := c.call
	timeout := c.cfg.Profile.Heartbeat
	if prepare {
		// It may take its time.
		call = within
		timeout = promoteTimeout(g)
	}
	c.noteReserved(g.GetName(), cand)
	end := c.cfg.Clock.Now().Add(wakeTimeout)
	err := call(ctx, timeout, ask)
	// Moving on to the next candidate would wake that one, too.
	for err == nil && r.GetWaking() && c.cfg.Clock.Now() < end && retry.Sleep(ctx, firstRetry) == nil {
		err = call(ctx, timeout, ask)
	}
	switch {
	case err != nil:
		return 0, fmt.Errorf("no response to the nomination: %w", err)
	case !r.GetConsent():
		return 0, fmt.Errorf("nomination refused: %s", r.GetReason())
	}
	return req.GetNomination(), nil
}

// call makes one short call to a peer.
func (c *Coordinator) call(ctx context.Context, timeout time.Duration, fn func(context.Context) error) error {
	select {
	case c.calls <- struct{}{}:
		defer func() { <-c.calls }()
	case <-ctx.Done():
		return ctx.Err()
	}
	return within(ctx, timeout, fn)
}

// within makes a call to a peer that does not count as one of the short ones.
func within(ctx context.Context, timeout time.Duration, fn func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return fn(ctx)
}

func (c *Coordinator) ttlMS(g *pb.Group) uint32 {
	if ms := g.GetPolicy().GetTtlMs(); ms != 0 {
		return ms
	}
	return uint32(c.cfg.Profile.Lease.Milliseconds())
}

func promoteTimeout(g *pb.Group) time.Duration {
	if ms := g.GetPolicy().GetPromoteTimeoutMs(); ms != 0 {
		return time.Duration(ms) * time.Millisecond
	}
	return DefaultPromoteTimeout
}

// waitFor waits for a change, at most so long.
func waitFor(ctx context.Context, changed <-chan struct{}, limit time.Duration) error {
	t := time.NewTimer(max(min(limit, maxSleep), 0))
	defer t.Stop()
	select {
	case <-changed:
	case <-t.C:
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}
