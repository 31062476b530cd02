// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"errors"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/kinds"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// pullCheck is how often a standby tries a model that its server does not have yet.
const pullCheck = 3 * time.Second

// needsPreload reports whether the instance is a standby without its configured model. A group's
// desired model is left to keepModel. In a paused group, the operator may have unloaded the model.
func (h *Holder) needsPreload(snap Snapshot) bool {
	group, _ := h.cfg.State.Group(h.cfg.Group)
	hasNoModel := snap.Known && snap.Status.State == pb.InstanceState_INSTANCE_STATE_LIVE
	if !hasNoModel || !freeToLoad(snap) || snap.Unclean {
		return false
	}
	return snap.Wanted == nil && !group.GetPaused() && h.stateIsCurrent()
}

// keepPreloaded loads the configured model on a hot standby, so that it serves balanced requests
// and takes over without a load.
func (l *loop) keepPreloaded(ctx context.Context) {
	backoff := retry.Backoff{First: firstLoadRetry, Max: lastLoadRetry}
	wait := standbyCheck
	for retry.Sleep(ctx, wait) == nil {
		err := l.preload(ctx)
		switch {
		case err == nil, errors.Is(err, errLoadObsolete), ctx.Err() != nil:
			wait = firstLoadRetry
			backoff.Reset()
		case errors.Is(err, kinds.ErrNotPulled):
			wait = pullCheck // no warning, because status reports it
		default:
			wait = backoff.Next()
			l.log.Warn("cannot load the standby's model", "error", err, "retry_in", wait.Round(time.Millisecond))
		}
	}
}

// preload loads the server's configured model, if that is needed and no other load is in progress.
func (l *loop) preload(ctx context.Context) error {
	if !l.needsPreload(l.Status()) {
		return nil
	}
	select {
	case l.loadSlot <- struct{}{}:
		defer func() { <-l.loadSlot }()
	default:
		return nil // a nomination is loading it
	}
	ctx, cancel := context.WithTimeout(ctx, adapter.DefaultLoadTimeout)
	defer cancel()
	// A nil model stands for the server's configured one.
	return l.load(ctx, nil, func(snap Snapshot) bool { return !snap.Stopping && snap.Wanted == nil })
}
