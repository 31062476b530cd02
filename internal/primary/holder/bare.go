// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/instance/preset"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/rollout"
)

const (
	// defaultBareAfter is for how long a primary must have run without a model until it is told to
	// load it. Some servers load it with the next request, and a request with other options may be
	// having it loaded anew just now.
	defaultBareAfter = 30 * time.Second
	// bareLoad is how long that may take, in times of that: whoever has a model serves better by
	// then.
	bareLoad = 20
	// bareTries is how many loads in a row must fail: another program may have taken what the first
	// one needed.
	bareTries = 3
	// bareRest is for how long a primary that could load its model is not asked again, whoever
	// unloads it.
	bareRest = 10 * time.Minute
)

// evUnable: a primary without a model was told to load it, and could not.
type evUnable struct {
	epoch uint64
	why   string
}

func (e evUnable) apply(m *machine, _ clock.Instant) {
	if m.phase != phaseServing || e.epoch != m.lease.Epoch() || m.status.State != pb.InstanceState_INSTANCE_STATE_LIVE {
		return
	}
	before := m.hold.unable
	m.hold.unable = "the model server cannot load its model: " + e.why
	if m.hold.unable == before {
		return // it is tried again and again while no other takes over
	}
	m.warnf("epoch %d: the primary has no model, and %s", e.epoch, m.hold.unable)
}

// unable is why a primary that runs without a model is of no use, empty if it may load it with the
// next request.
func (m *machine) unable() string {
	if m.phase != phaseServing {
		return ""
	}
	return m.hold.unable
}

// bare reports whether the instance is the primary and has no model. During a rollout another node
// may be about to take over.
func bare(s Snapshot) bool {
	return s.Phase == phaseServing.String() &&
		s.Status.State == pb.InstanceState_INSTANCE_STATE_LIVE &&
		len(s.Status.Models) == 0 &&
		!rollout.Active(s.Rollout)
}

// tryBare finds out whether a primary without a model can still load it, if somebody is there who
// could take over. One whose model was unloaded, as it was idle, looks the same as one that fails
// each request.
func (l *loop) tryBare(ctx context.Context) {
	for {
		select {
		case <-l.bared:
		case <-ctx.Done():
			return
		}
		limited, cancel := context.WithTimeout(ctx, l.cfg.BareAfter)
		over := l.until(limited, func(s Snapshot) bool { return !bare(s) })
		cancel()
		if !over && l.replaceable() && l.loadBare(ctx, l.Status().Epoch) {
			_ = retry.Sleep(ctx, bareRest)
		}
	}
}

// replaceable reports whether another instance would take over. Who has paused the group may have
// unloaded the model to work on the host.
func (l *loop) replaceable() bool {
	g, _ := l.cfg.State.Group(l.cfg.Group)
	return !g.GetPaused() &&
		!g.GetHeld() &&
		slices.ContainsFunc(l.cfg.State.Instances(l.cfg.Group), func(i *pb.Instance) bool {
			return i.GetNodeId() != l.cfg.NodeID && ready(i)
		})
}

// loadBare has the primary load its model and reports whether it could. That it cannot is said when
// it is certain.
func (l *loop) loadBare(ctx context.Context, epoch uint64) bool {
	for tries := 1; ; tries++ {
		err := l.loadOnce(ctx, epoch)
		tooLong := errors.Is(err, errTooLong)
		switch {
		case err == nil:
			return true
		case !tooLong && !provesUnable(err):
			return false
		case tooLong || tries == bareTries:
			l.tell(ctx, evUnable{epoch: epoch, why: hastate.Reason(err)})
			return false
		}
		if retry.Sleep(ctx, firstLoadRetry) != nil {
			return false
		}
	}
}

var errTooLong = errors.New("model load timeout")

// provesUnable reports whether a load has failed for a reason that lies with the server, and not as
// it waits behind requests.
func provesUnable(err error) bool {
	return !slices.ContainsFunc([]error{
		errOther, context.Canceled, context.DeadlineExceeded, hastate.ErrOutcomeUnknown, preset.ErrBusy, preset.ErrKey,
		instance.ErrWhichModel,
	}, func(no error) bool { return errors.Is(err, no) })
}

func (l *loop) loadOnce(ctx context.Context, epoch uint64) error {
	limit := bareLoad * l.cfg.BareAfter
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("%w: not loaded after %v", errTooLong, limit))
	defer cancel()
	select {
	case l.loading <- struct{}{}:
		defer func() { <-l.loading }()
	case <-ctx.Done():
		return fmt.Errorf("wait for another load: %w", ctx.Err())
	}
	err := l.load(ctx, l.Status().Wanted, func(s Snapshot) bool {
		return s.Phase == phaseServing.String() && s.Epoch == epoch
	})
	if errors.Is(err, preset.ErrUnsupported) {
		err = l.cfg.Instance.Canary(ctx) // nobody can tell it to load one: does it answer all the same?
	}
	if cause := context.Cause(ctx); err != nil && errors.Is(cause, errTooLong) {
		return cause
	}
	return err
}
