// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// defaultBareAfter is how long a primary may run without a model until it is told to load it.
	// Some servers load the model with the next request, and a request with other options may be
	// reloading it just now.
	defaultBareAfter = 30 * time.Second
	// bareLoadFactor times Config.BareAfter is how long that load may take. After that, an instance
	// that has the model is the better primary.
	bareLoadFactor = 20
	// bareTries is how many loads in a row must fail. Another process may have held the resources
	// that the first one needed.
	bareTries = 3
	// bareRest is how long a primary that has loaded its model is not asked again, even if the
	// model is unloaded.
	bareRest = 10 * time.Minute
)

// evUnable reports that a primary without a model was told to load it, and could not.
type evUnable struct {
	epoch uint64
	why   string
}

// apply records the failure, if the instance is still the primary of that epoch and has no model.
func (e evUnable) apply(m *machine, _ clock.Instant) {
	stillPrimary := m.phase == phaseServing && e.epoch == m.lease.Epoch()
	hasNoModel := m.status.State == pb.InstanceState_INSTANCE_STATE_LIVE
	if !stillPrimary || !hasNoModel {
		return
	}
	before := m.hold.unable
	m.hold.unable = "the model server cannot load its model: " + e.why
	if m.hold.unable == before {
		return // warn once, although the load is retried until another instance takes over
	}
	m.warnf("epoch %d: the primary has no model, and %s", e.epoch, m.hold.unable)
}

// whyUnable returns why a primary without a model is of no use. It is empty if the next request may
// still load the model.
func (m *machine) whyUnable() string {
	if m.phase != phaseServing {
		return ""
	}
	return m.hold.unable
}

// isBarePrimary reports whether the instance is a primary without a model. It is false during a
// rollout, when another node may be about to take over.
func isBarePrimary(snap Snapshot) bool {
	return snap.in(phaseServing) &&
		snap.Status.State == pb.InstanceState_INSTANCE_STATE_LIVE &&
		len(snap.Status.Models) == 0 &&
		!rollout.Active(snap.Rollout)
}

// tryBare tests whether a primary without a model can still load it, if another instance could take
// over. Without the test, a server that has unloaded an idle model looks the same as one that fails
// every request.
func (l *loop) tryBare(ctx context.Context) {
	for {
		select {
		case <-l.becameBare:
		case <-ctx.Done():
			return
		}

		// Give the server time to load the model by itself.
		limited, cancel := context.WithTimeout(ctx, l.cfg.BareAfter)
		noLongerBare := l.awaitSnapshot(limited, func(snap Snapshot) bool { return !isBarePrimary(snap) })
		cancel()
		if noLongerBare || !l.anotherCouldTakeOver() {
			continue
		}
		if loaded := l.loadBare(ctx, l.Status().Epoch); loaded {
			_ = retry.Sleep(ctx, bareRest)
		}
	}
}

// anotherCouldTakeOver reports whether the group may fail over, and has another READY instance.
func (l *loop) anotherCouldTakeOver() bool {
	// An operator (paused) or flap protection (held) may have stopped failovers. That operator may
	// also have unloaded the model to work on the host.
	group, _ := l.cfg.State.Group(l.cfg.Group)
	if group.GetPaused() || group.GetHeld() {
		return false
	}
	return slices.ContainsFunc(l.cfg.State.Instances(l.cfg.Group), func(record *pb.Instance) bool {
		return record.GetNodeId() != l.cfg.NodeID && ready(record)
	})
}

// loadBare has the primary load its model, and reports whether it did. It sends evUnable only once
// it is certain that the server cannot.
func (l *loop) loadBare(ctx context.Context, epoch uint64) bool {
	for tries := 1; ; tries++ {
		err := l.loadOnce(ctx, epoch)
		timedOut := errors.Is(err, errLoadTimeout)
		switch {
		case err == nil:
			return true
		case !timedOut && !provesUnable(err):
			return false // the failure says nothing about the server
		case timedOut || tries == bareTries:
			// One load that has used up its whole time is proof enough.
			l.send(ctx, evUnable{epoch: epoch, why: hastate.Reason(err)})
			return false
		}
		if retry.Sleep(ctx, firstLoadRetry) != nil {
			return false
		}
	}
}

// errLoadTimeout reports that a primary's load has not finished within loadOnce's time limit.
var errLoadTimeout = errors.New("model load timeout")

// provesUnable reports whether a load has failed because the server cannot load the model, and not,
// for example, because it waited behind requests.
func provesUnable(err error) bool {
	inconclusive := []error{
		errLoadObsolete,
		context.Canceled,
		context.DeadlineExceeded,
		hastate.ErrOutcomeUnknown,
		preset.ErrBusy,
		preset.ErrKey,
		adapter.ErrWhichModel,
	}
	return !slices.ContainsFunc(inconclusive, func(target error) bool { return errors.Is(err, target) })
}

// loadOnce makes one attempt to load the primary's model, for as long as it serves under epoch.
func (l *loop) loadOnce(ctx context.Context, epoch uint64) error {
	limit := bareLoadFactor * l.cfg.BareAfter
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("%w: not loaded after %v", errLoadTimeout, limit))
	defer cancel()
	select {
	case l.loadSlot <- struct{}{}:
		defer func() { <-l.loadSlot }()
	case <-ctx.Done():
		return fmt.Errorf("wait for another load: %w", ctx.Err())
	}

	err := l.load(ctx, l.Status().Wanted, func(snap Snapshot) bool {
		return snap.in(phaseServing) && snap.Epoch == epoch
	})
	if errors.Is(err, preset.ErrUnsupported) {
		// The server cannot be told to load a model, so test whether it answers anyway.
		err = l.cfg.Instance.Canary(ctx)
	}
	// Tell this function's time limit from other deadlines, which prove nothing about the server.
	if cause := context.Cause(ctx); err != nil && errors.Is(cause, errLoadTimeout) {
		return cause
	}
	return err
}
