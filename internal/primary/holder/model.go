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
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/state/modelref"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// settleTime is how long the status may take to show the result of a load or a suspension.
	settleTime = 30 * time.Second
	// restartPatience is how long a server stays drained for a restart that someone else must do.
	restartPatience = 2 * time.Minute
	// firstLoadRetry and lastLoadRetry bound the delay after a failed load.
	firstLoadRetry = time.Second
	lastLoadRetry  = 5 * time.Minute
)

// promotionModel returns the model that the instance is promoted with. That is the group's desired
// model, unless a rollout allows the one that the instance has.
func (m *machine) promotionModel() *pb.ModelRef {
	for _, ref := range rollout.Fit(m.record, m.rollout) {
		if ref.GetDigest() == m.status.Model.GetDigest() {
			return ref
		}
	}
	return m.record.GetDesiredModel()
}

// loadFailed returns the event for a load that has failed with err.
func loadFailed(want *pb.ModelRef, err error) evLoadFailed {
	event := evLoadFailed{digest: want.GetDigest(), why: hastate.Reason(err)}
	if errors.Is(err, adapter.ErrRestart) {
		event.code = condition.NeedsRestart
	}
	return event
}

func (e evLoadFailed) apply(m *machine, _ clock.Instant) { m.loadFailure = e }

// whyLacksModel returns why the instance does not have its wanted model. It is empty unless a load
// of that model has failed.
func (m *machine) whyLacksModel() string {
	has := m.status.Model.GetDigest()
	want := rollout.Wanted(m.record, m.rollout, m.node, has).GetDigest()
	if want == "" || want == has || want != m.loadFailure.digest {
		return ""
	}
	return m.loadFailure.why
}

// wantedModel is the model that the instance should have, nil if any will do.
func (h *Holder) wantedModel(snap Snapshot) *pb.ModelRef {
	current, _ := h.cfg.State.Rollout(h.cfg.Group) // before the group, as in readState
	group, _ := h.cfg.State.Group(h.cfg.Group)
	return rollout.Wanted(group, current, h.cfg.NodeID, snap.Status.Model.GetDigest())
}

// rolloutOrder returns what an active rollout has decided about the instance, or nil.
func (h *Holder) rolloutOrder(snap Snapshot) *pb.RolloutInstance {
	if !rollout.Active(snap.Rollout) {
		return nil
	}
	return rollout.Instance(snap.Rollout, h.cfg.NodeID)
}

// modelToLoad returns the model that the instance should be told to load now, or nil. Only an idle
// standby loads one, and not after a rollout has given up on it.
func (h *Holder) modelToLoad(snap Snapshot) *pb.ModelRef {
	want := snap.Wanted.GetDigest()
	order := h.rolloutOrder(snap).GetState()
	rolloutGaveUp := order == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_FAILED
	if want == "" || !snap.isIdleStandby() || rolloutGaveUp {
		return nil
	}
	if h.cfg.Clock.Now() < snap.PromisedUntil {
		return nil // it has consented to a grant, and may be the primary in a moment
	}
	state := snap.Status.State
	if h.cfg.Spare && state == pb.InstanceState_INSTANCE_STATE_WARM {
		return nil // a suspended spare gets the wanted model at its next start
	}

	// After a failed load, a working instance keeps its model if a failed rollback has left that
	// acceptable. Each further attempt would take a standby from the group.
	has := cmp.Or(snap.Status.Model.GetDigest(), snap.Status.Started.GetDigest())
	if modelref.Same(snap.Status.Model, snap.Wanted) {
		has = want // its digest may not have been looked up yet
	}
	loadFailed := snap.Lacks != ""
	if loadFailed && state != pb.InstanceState_INSTANCE_STATE_FAILED && rollout.Enough(snap.Rollout, has, want) {
		return nil
	}

	// Leave an instance alone that does not name its model, because it may have the right one. The
	// exceptions are a LIVE instance, which has none, a cold standby that never ran, which is
	// started once to find out, and an instance that a rollout orders to load.
	ordered := order == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING
	mayHaveIt := has == "" && !h.cfg.NamesModel && !snap.NeverRan && state != pb.InstanceState_INSTANCE_STATE_LIVE
	if mayHaveIt && !ordered {
		return nil
	}
	if !h.stateIsCurrent() {
		return nil // the group may want another model by now
	}

	needsLoad := false
	wrongModel := has != want
	switch state {
	case pb.InstanceState_INSTANCE_STATE_READY:
		needsLoad = wrongModel
	case pb.InstanceState_INSTANCE_STATE_WARM:
		// It was put to sleep on purpose. With the right model, only a rollout wakes it.
		needsLoad = wrongModel || ordered
	case pb.InstanceState_INSTANCE_STATE_LIVE:
		needsLoad = true // it has no model
	case pb.InstanceState_INSTANCE_STATE_DOWN,
		pb.InstanceState_INSTANCE_STATE_FAILED,
		pb.InstanceState_INSTANCE_STATE_LOADING:
		// It may never become ready with the model that it was started with. A load helps only if
		// it restarts the server, and only such a server reports Started.
		needsLoad = wrongModel && snap.Status.Started.GetDigest() != ""
	}
	if !needsLoad {
		return nil
	}
	return snap.Wanted
}

// isIdleStandby reports whether the instance has reported its status, holds no lease, has no work
// left of one, and belongs to a node that is not stopping.
func (s Snapshot) isIdleStandby() bool {
	return s.Known && s.in(phaseIdle) && !s.Unclean && !s.Stopping
}

// keepModel loads the wanted model whenever the instance has another: after a restart, and at its
// turn in a rollout. Until then the instance is no candidate.
func (l *loop) keepModel(ctx context.Context) {
	tries := 0
	for ctx.Err() == nil {
		snap, changed := l.watchSnapshot()
		want := l.modelToLoad(snap)
		if want == nil {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}

		err := l.switchModel(ctx, want)
		if err == nil || errors.Is(err, errLoadObsolete) || ctx.Err() != nil {
			tries = 0
			continue
		}

		// The load has failed.
		l.log.Warn("cannot load the desired model", "model", want.GetDigest(), "error", err)
		l.send(ctx, loadFailed(want, err))
		// Report the failure to a rollout that waits for this load. If the server only needs a
		// restart, let the rollout wait for that instead, until its step times out.
		if !errors.Is(err, adapter.ErrRestart) {
			if rolloutWaited := l.refuseModel(ctx, want, err); rolloutWaited {
				continue
			}
		}

		// Back off. Only a change of the wanted model ends the wait early.
		limited, cancel := context.WithTimeout(ctx, retry.Delay(tries, firstLoadRetry, lastLoadRetry))
		l.awaitSnapshot(limited, func(snap Snapshot) bool { return snap.Wanted.GetDigest() != want.GetDigest() })
		cancel()
		tries++
	}
}

// errLoadObsolete ends a load because another model is wanted, or the instance has other work.
var errLoadObsolete = errors.New("the instance no longer needs this model, or is busy")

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
// and be cut there. It waits for at most half of the time that the rollout has for this instance,
// and not at all while the group has no primary. restore admits requests again.
func (l *loop) cordon(
	ctx context.Context,
	balanced BalancedRequests,
	stillNeeded func(Snapshot) bool,
) (restore func()) {
	current := l.Status().Rollout
	if !rollout.Active(current) {
		return func() {}
	}
	stepLimit := time.Duration(current.GetPlan().GetStepMs()) * time.Millisecond
	wholeLimit := time.Duration(current.GetPlan().GetWholeMs()) * time.Millisecond
	instances := max(1, len(l.cfg.State.Instances(l.cfg.Group)))
	perInstance := wholeLimit / time.Duration(instances)

	// Stop waiting as soon as the load is obsolete, or the group has no primary.
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithTimeout(ctx, min(stepLimit, perInstance)/2)
	defer cancel()
	watcher.Go(func() {
		defer cancel()
		l.awaitSnapshot(ctx, func(snap Snapshot) bool {
			group, _ := l.cfg.State.Group(l.cfg.Group)
			return !stillNeeded(snap) || group.GetHolder() == ""
		})
	})
	return balanced.Cordon(ctx)
}

// switchModel loads a model and waits until the instance is ready with it.
func (l *loop) switchModel(ctx context.Context, want *pb.ModelRef) error {
	ctx, cancel := context.WithTimeout(ctx, loadTimeout(l.Status().Rollout, want))
	defer cancel()
	select {
	case l.loadSlot <- struct{}{}:
		defer func() { <-l.loadSlot }()
	case <-ctx.Done():
		return ctx.Err()
	}
	stillNeeded := func(snap Snapshot) bool {
		return snap.Wanted.GetDigest() == want.GetDigest() && snap.in(phaseIdle) && !snap.Stopping
	}

	// Take balanced requests off the instance until the load is over.
	if balanced, ok := l.cfg.Requests.(BalancedRequests); ok {
		uncordon := l.cordon(ctx, balanced, stillNeeded)
		defer uncordon()
		if !stillNeeded(l.Status()) {
			return errLoadObsolete
		}
		group, _ := l.cfg.State.Group(l.cfg.Group)
		drainMS := cmp.Or(group.GetPolicy().GetDrainMs(), hastate.DefaultDrainMillis)
		readmit := balanced.Withdraw(ctx, time.Duration(drainMS)*time.Millisecond)
		defer readmit()
	}

	if l.modelToLoad(l.Status()).GetDigest() != want.GetDigest() {
		return errLoadObsolete // for example, it was loaded while this call waited for the slot
	}
	l.log.Info("loading a model", "model", want.GetDigest(), "version", want.GetVersion())
	err := l.load(ctx, want, stillNeeded)
	if errors.Is(err, adapter.ErrRestart) {
		l.awaitRestart(ctx, want, err, stillNeeded)
	}
	if err != nil {
		return err
	}
	return l.awaitModel(want, stillNeeded)
}

// awaitRestart shows that a drained server needs a restart for a rollout, and waits a while for it,
// so that the server takes no request that the restart would cut. It stops waiting if the group
// loses its primary.
func (l *loop) awaitRestart(ctx context.Context, want *pb.ModelRef, why error, stillNeeded func(Snapshot) bool) {
	l.send(ctx, loadFailed(want, why))
	ctx, cancel := context.WithTimeout(ctx, restartPatience)
	defer cancel()
	l.awaitSnapshot(ctx, func(snap Snapshot) bool {
		group, _ := l.cfg.State.Group(l.cfg.Group)
		return l.rolloutOrder(snap) == nil || !stillNeeded(snap) || !snap.isReady() || group.GetHolder() == ""
	})
}

// loadTimeout returns how long a model may take to load. A rollout may allow its models more time.
func loadTimeout(current *pb.Rollout, model *pb.ModelRef) time.Duration {
	digest := model.GetDigest()
	if digest != current.GetTarget().GetDigest() && digest != current.GetPrevious().GetDigest() {
		return adapter.DefaultLoadTimeout
	}
	return max(adapter.DefaultLoadTimeout, time.Duration(current.GetPlan().GetStepMs())*time.Millisecond)
}

// load has the instance load a model. It cancels the load and returns errLoadObsolete as soon as
// stillNeeded is false for a snapshot. The caller holds the load slot.
func (h *Holder) load(ctx context.Context, want *pb.ModelRef, stillNeeded func(Snapshot) bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	loaded := make(chan error, 1)
	go func() {
		loaded <- h.cfg.Instance.Load(ctx, want)
		cancel() // ends the wait below
	}()
	// The wait ends with true if the load becomes obsolete, and with false when Load returns or
	// ctx ends.
	obsolete := h.awaitSnapshot(ctx, func(snap Snapshot) bool { return !stillNeeded(snap) })
	cancel()
	err := <-loaded
	if obsolete {
		return errLoadObsolete
	}
	return err
}

// freeToLoad reports whether the instance has no lease, and no work of one, that a load would
// disturb.
func freeToLoad(snap Snapshot) bool {
	return (snap.in(phaseIdle) || snap.in(phaseFenced)) && !snap.Stopping
}

// awaitModel waits until the instance reports READY with the model that it has just loaded.
func (l *loop) awaitModel(want *pb.ModelRef, stillNeeded func(Snapshot) bool) error {
	ctx, cancel := context.WithTimeout(l.ctx, settleTime)
	defer cancel()
	var last Snapshot
	inTime := l.awaitSnapshot(ctx, func(snap Snapshot) bool {
		last = snap
		hasModel := snap.isReady() && snap.Status.Model.GetDigest() == want.GetDigest()
		return hasModel || !stillNeeded(snap)
	})
	if !inTime {
		return fmt.Errorf("%w: the model was loaded, but the instance is %s with model %q after %v",
			hastate.ErrPrecondition,
			stateName(last.Status.State), cmp.Or(last.Status.Model.GetDigest(), "unknown"), settleTime)
	}
	if !stillNeeded(last) {
		return errLoadObsolete
	}
	return nil
}

// refuseModel tells a rollout that waits for the instance to load a model why it cannot. It reports
// whether there is such a rollout.
func (l *loop) refuseModel(ctx context.Context, want *pb.ModelRef, why error) bool {
	snap := l.Status()
	order := l.rolloutOrder(snap)
	if order.GetState() != pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING ||
		order.GetDesired().GetDigest() != want.GetDigest() {
		return false
	}

	// Propose the refusal until the log has a result for it.
	cmd := &pb.Command{Op: &pb.Command_RefuseModel{RefuseModel: &pb.RefuseModel{
		Group:  l.cfg.Group,
		Number: snap.Rollout.GetNumber(),
		NodeId: l.cfg.NodeID,
		Digest: want.GetDigest(),
		Reason: input.RecordText(hastate.Reason(why)),
	}}}
	for tries := 0; ctx.Err() == nil; tries++ {
		limited, cancel := context.WithTimeout(ctx, reportTimeout)
		_, err := l.cfg.Proposer.Propose(limited, cmd)
		cancel()
		if err == nil {
			break // applied, or rejected because the rollout no longer waits
		}
		if retry.Sleep(ctx, retry.Delay(tries, firstRetry, lastRetry)) != nil {
			break
		}
	}

	// Wait until the local state has the refusal. Otherwise keepModel would load the model again.
	limited, cancel := context.WithTimeout(ctx, settleTime)
	defer cancel()
	l.awaitSnapshot(limited, func(latest Snapshot) bool {
		return latest.Rollout.GetRevision() != snap.Rollout.GetRevision()
	})
	return true
}
