// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/servers"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/rollout"
)

const (
	// settleTime is how long an instance that was loaded may take until it says so.
	settleTime = 30 * time.Second
	// firstLoadRetry, lastLoadRetry bound the pause after a load that failed.
	firstLoadRetry, lastLoadRetry = time.Second, 5 * time.Minute
)

// asks is the model that the instance is promoted with: the one that it has, if that will do
// because of a rollout.
func (m *machine) asks() *pb.ModelRef {
	for _, ref := range rollout.Fit(m.rec, m.rollout) {
		if ref.GetDigest() == m.status.Model.GetDigest() {
			return ref
		}
	}
	return m.rec.GetDesiredModel()
}

func (e evLoadFailed) apply(m *machine, _ clock.Instant) { m.unloaded = e }

// lacks is why the instance does not have the model that it should, empty if it has or if that is
// under way.
func (m *machine) lacks() string {
	has := m.status.Model.GetDigest()
	want := rollout.Wanted(m.rec, m.rollout, m.node, has).GetDigest()
	if want == "" || want == has || want != m.unloaded.digest {
		return ""
	}
	return m.unloaded.why
}

// wanted is the model that the instance should have, nil if any will do.
func (h *Holder) wanted(s Snapshot) *pb.ModelRef {
	r, _ := h.cfg.State.Rollout(h.cfg.Group) // before the group, as in look
	g, _ := h.cfg.State.Group(h.cfg.Group)
	return rollout.Wanted(g, r, h.cfg.NodeID, s.Status.Model.GetDigest())
}

// order is what a rollout has decided about the instance, nil if nothing.
func (h *Holder) order(s Snapshot) *pb.RolloutInstance {
	if !rollout.Active(s.Rollout) {
		return nil
	}
	return rollout.Instance(s.Rollout, h.cfg.NodeID)
}

// toLoad is the model that the instance is to be told to load now, nil if none. Nothing is
// loaded at an instance that has the group, or may have work of it left.
func (h *Holder) toLoad(s Snapshot) *pb.ModelRef {
	want := s.Wanted
	order := h.order(s)
	if want.GetDigest() == "" || s.Phase != phaseIdle.String() || s.Stopping || s.Unclean || !s.Known ||
		order.GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_FAILED {
		return nil
	}
	if h.cfg.Clock.Now() < s.PromisedUntil {
		return nil // it may be the primary in a moment, with the model that it has
	}
	if h.cfg.Spare && s.Status.State == pb.InstanceState_INSTANCE_STATE_WARM {
		return nil // its next start is with the wanted model
	}
	started := s.Status.Started.GetDigest()
	has := cmp.Or(s.Status.Model.GetDigest(), started)
	if s.Lacks != "" &&
		s.Status.State != pb.InstanceState_INSTANCE_STATE_FAILED &&
		rollout.Enough(s.Rollout, has, want.GetDigest()) {
		return nil
	}
	told := order.GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING
	// A cold standby is started once to learn which model it has.
	if has == "" && !told && !s.NeverRan && s.Status.State != pb.InstanceState_INSTANCE_STATE_LIVE {
		return nil // it does not say what it has: that may be the right one
	}
	if h.cfg.Current != nil && !h.cfg.Current() {
		return nil // what is wanted may be another one by now
	}
	loads := false
	switch other := has != want.GetDigest(); s.Status.State {
	case pb.InstanceState_INSTANCE_STATE_READY:
		loads = other
	case pb.InstanceState_INSTANCE_STATE_WARM: // who lets it sleep wants it to
		loads = other || told
	case pb.InstanceState_INSTANCE_STATE_LIVE:
		loads = true
	case pb.InstanceState_INSTANCE_STATE_DOWN, pb.InstanceState_INSTANCE_STATE_FAILED,
		pb.InstanceState_INSTANCE_STATE_LOADING:
		loads = other && started != "" // with what it was started with it may never be ready
	}
	if !loads {
		return nil
	}
	return want
}

// keepModel brings the instance to the model that it should have, whenever it has another
// one: after it was started anew, and when it is its turn in a rollout. Until then it is no
// candidate.
func (l *loop) keepModel(ctx context.Context) {
	tries := 0
	for ctx.Err() == nil {
		s, news := l.watchSnapshot()
		want := l.toLoad(s)
		if want == nil {
			select {
			case <-news:
			case <-ctx.Done():
			}
			continue
		}
		err := l.bring(ctx, want)
		if err == nil || errors.Is(err, errOther) || ctx.Err() != nil {
			tries = 0
			continue
		}
		l.log.Warn("cannot load the desired model", "model", want.GetDigest(), "error", err)
		l.tell(ctx, evLoadFailed{digest: want.GetDigest(), why: hastate.Reason(err)})
		// A rollout waits for whoever has to start it anew, as long as its steps may take.
		if !errors.Is(err, instance.ErrRestart) && l.refuse(ctx, want, err) {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, retry.Delay(tries, firstLoadRetry, lastLoadRetry))
		// Whatever becomes of the instance.
		l.until(limited, func(s Snapshot) bool { return s.Wanted.GetDigest() != want.GetDigest() })
		cancel()
		tries++
	}
}

// errOther: the instance should not have that model any more, or has other things to do.
var errOther = errors.New("the instance no longer needs this model, or is busy")

// BalancedRequests is implemented by Requests that also reach the instance while it is a standby.
type BalancedRequests interface {
	// Cordon admits none of those requests until restore is called, and waits until they end or ctx
	// does.
	Cordon(ctx context.Context) (restore func())
	// Withdraw drains those requests, and admits none until restore is called.
	Withdraw(ctx context.Context, timeout time.Duration) (restore func())
}

// cordon lets balanced requests finish in place before a rollout replaces the model. A stream
// continues only on its own version, so moved streams would pile up on that version's last server,
// and be cut there. It uses at most half of the rollout's time, and none while the group has no
// primary.
func (l *loop) cordon(ctx context.Context, balanced BalancedRequests, stays func(Snapshot) bool) (restore func()) {
	r := l.Status().Rollout
	if !rollout.Active(r) {
		return func() {}
	}
	step := time.Duration(r.GetPlan().GetStepMs()) * time.Millisecond
	share := time.Duration(r.GetPlan().GetWholeMs()) * time.Millisecond /
		time.Duration(max(1, len(l.cfg.State.Instances(l.cfg.Group))))
	var watch sync.WaitGroup
	defer watch.Wait()
	ctx, cancel := context.WithTimeout(ctx, min(step, share)/2)
	defer cancel()
	watch.Go(func() {
		defer cancel()
		l.until(ctx, func(s Snapshot) bool {
			g, _ := l.cfg.State.Group(l.cfg.Group)
			return !stays(s) || g.GetHolder() == ""
		})
	})
	return balanced.Cordon(ctx)
}

// bring loads a model and waits until the instance is ready with it.
func (l *loop) bring(ctx context.Context, want *pb.ModelRef) error {
	limit := instance.DefaultLoadTimeout
	r := l.Status().Rollout
	if r.GetTarget().GetDigest() == want.GetDigest() || r.GetPrevious().GetDigest() == want.GetDigest() {
		limit = max(limit, time.Duration(r.GetPlan().GetStepMs())*time.Millisecond)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	select {
	case l.loading <- struct{}{}:
		defer func() { <-l.loading }()
	case <-ctx.Done():
		return ctx.Err()
	}
	stays := func(s Snapshot) bool {
		return s.Wanted.GetDigest() == want.GetDigest() && s.Phase == phaseIdle.String() && !s.Stopping
	}
	if balanced, ok := l.cfg.Requests.(BalancedRequests); ok {
		defer l.cordon(ctx, balanced, stays)()
		if !stays(l.Status()) {
			return errOther
		}
		g, _ := l.cfg.State.Group(l.cfg.Group)
		defer balanced.Withdraw(ctx,
			time.Duration(cmp.Or(g.GetPolicy().GetDrainMs(), hastate.DefaultDrainMillis))*time.Millisecond)()
	}
	if l.toLoad(l.Status()).GetDigest() != want.GetDigest() {
		return errOther // whoever had the turn before has done it
	}
	l.log.Info("loading a model", "model", want.GetDigest(), "version", want.GetVersion())
	if err := l.load(ctx, want, stays); err != nil {
		return err
	}
	return l.settled(want, stays)
}

// load has the instance load a model, and ends that with errOther when it does not stay as it was.
// The caller has the turn.
func (h *Holder) load(ctx context.Context, want *pb.ModelRef, stays func(Snapshot) bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	loaded := make(chan error, 1)
	go func() {
		loaded <- h.cfg.Instance.Load(ctx, want)
		cancel()
	}()
	other := h.until(ctx, func(s Snapshot) bool { return !stays(s) })
	cancel()
	if err := <-loaded; !other {
		return err
	}
	return errOther
}

// free reports whether the instance has no lease, and no work of one, that a load would disturb.
func free(s Snapshot) bool {
	return (s.Phase == phaseIdle.String() || s.Phase == phaseFenced.String()) && !s.Stopping
}

// makeReady brings an instance that may be nominated to READY, with the model that the group wants,
// if it can be told to. The caller has the turn.
func (h *Holder) makeReady() error {
	s := h.Status()
	if !h.preparable(s) {
		return nil // whoever had the turn before has done it
	}
	want := h.wanted(s)
	ctx, cancel := context.WithTimeout(h.ctx, instance.DefaultLoadTimeout)
	defer cancel()
	err := h.load(ctx, want, func(s Snapshot) bool { return free(s) && h.wanted(s).GetDigest() == want.GetDigest() })
	if errors.Is(err, servers.ErrNotPulled) {
		return err // a promotion would fail, and count toward flap protection
	}
	if errors.Is(err, hastate.ErrPrecondition) {
		return nil // it cannot be told to; Promote has to do it
	}
	if err != nil {
		if !errors.Is(err, errOther) { // maybe nobody waits any more
			h.log.Warn("the instance was nominated but could not be made ready",
				"model", want.GetDigest(),
				"error", err)
		}
		return err
	}
	ctx, cancel = context.WithTimeout(h.ctx, settleTime)
	defer cancel()
	if !h.until(ctx, func(now Snapshot) bool {
		s = now
		return !h.preparable(s)
	}) {
		return fmt.Errorf("the model was loaded, but the instance is %s: %w", stateName(s.Status.State), ctx.Err())
	}
	return nil
}

// settled waits until the instance says that it is ready with a model.
func (l *loop) settled(want *pb.ModelRef, stays func(Snapshot) bool) error {
	ctx, cancel := context.WithTimeout(l.ctx, settleTime)
	defer cancel()
	var last Snapshot
	ended := l.until(ctx, func(s Snapshot) bool {
		last = s
		return !stays(s) ||
			s.Status.State == pb.InstanceState_INSTANCE_STATE_READY && s.Status.Model.GetDigest() == want.GetDigest()
	})
	switch {
	case !ended:
		return fmt.Errorf("%w: the model was loaded, but the instance is %s with model %q after %v",
			hastate.ErrPrecondition,
			stateName(last.Status.State), cmp.Or(last.Status.Model.GetDigest(), "unknown"), settleTime)
	case !stays(last):
		return errOther
	}
	return nil
}

// until waits for a snapshot and reports false if ctx ended before.
func (h *Holder) until(ctx context.Context, fits func(Snapshot) bool) bool {
	for {
		s, news := h.watchSnapshot()
		if fits(s) {
			return true
		}
		select {
		case <-news:
		case <-ctx.Done():
			return false
		}
	}
}

// refuse tells the rollout that waits for the instance why it waits in vain, and reports
// whether there is one.
func (l *loop) refuse(ctx context.Context, want *pb.ModelRef, why error) bool {
	s := l.Status()
	o := l.order(s)
	if o.GetState() != pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING ||
		o.GetDesired().GetDigest() != want.GetDigest() {
		return false
	}
	cmd := &pb.Command{Op: &pb.Command_RefuseModel{RefuseModel: &pb.RefuseModel{
		Group:  l.cfg.Group,
		Number: s.Rollout.GetNumber(),
		NodeId: l.cfg.NodeID,
		Digest: want.GetDigest(),
		Reason: input.RecordText(hastate.Reason(why)),
	}}}
	for tries := 0; ctx.Err() == nil; tries++ {
		limited, cancel := context.WithTimeout(ctx, reportTimeout)
		_, err := l.cfg.Proposer.Propose(limited, cmd)
		cancel()
		if err == nil { // applied, or refused because nobody waits any more
			break
		}
		if retry.Sleep(ctx, retry.Delay(tries, firstRetry, lastRetry)) != nil {
			break
		}
	}
	// It is in the log: wait until it is known here, or the instance would be told again.
	limited, cancel := context.WithTimeout(ctx, settleTime)
	defer cancel()
	l.until(limited, func(now Snapshot) bool { return now.Rollout.GetRevision() != s.Rollout.GetRevision() })
	return true
}
