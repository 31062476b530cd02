// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"errors"
	"fmt"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// prepare brings the instance to READY with the group's wanted model, if the nomination asks for
// that and the instance can be told to.
func (h *Holder) prepare(ctx context.Context, req *peerpb.NominateRequest) error {
	snap := h.Status()
	if !req.GetPrepare() || !freeToLoad(snap) || !h.needsPreparation(snap) {
		return nil // the machine decides about the instance as it is
	}
	select {
	case h.loadSlot <- struct{}{}:
	case <-ctx.Done():
		return fmt.Errorf("%w: the instance is still loading a model", ctx.Err())
	case <-h.exited:
		return hastate.ErrClosed
	}

	// A large model takes longer than a nomination waits, and a canceled load starts over. So the
	// load continues in the background for the next nomination.
	ready := make(chan error, 1)
	go func() {
		defer func() { <-h.loadSlot }()
		ready <- h.makeReady()
	}()
	select {
	case err := <-ready:
		return err
	case <-ctx.Done():
		return fmt.Errorf("%w: the model load continues in the background", ctx.Err())
	}
}

// needsPreparation reports whether a load could make the instance a better candidate: it runs but
// is not READY, or it is READY with the wrong model.
func (h *Holder) needsPreparation(snap Snapshot) bool {
	switch snap.Status.State {
	case pb.InstanceState_INSTANCE_STATE_WARM, pb.InstanceState_INSTANCE_STATE_LIVE:
		return true
	case pb.InstanceState_INSTANCE_STATE_LOADING:
		return snap.Known
	case pb.InstanceState_INSTANCE_STATE_READY:
		want := h.wantedModel(snap).GetDigest()
		return want != "" && snap.Status.Model.GetDigest() != want
	}
	return false
}

// makeReady brings a candidate to READY with the group's wanted model, if it can be told to. The
// caller holds the load slot.
func (h *Holder) makeReady() error {
	snap := h.Status()
	if !h.needsPreparation(snap) {
		return nil // the previous owner of the load slot has done it
	}
	want := h.wantedModel(snap)
	ctx, cancel := context.WithTimeout(h.ctx, adapter.DefaultLoadTimeout)
	defer cancel()
	err := h.load(ctx, want, func(latest Snapshot) bool {
		return freeToLoad(latest) && h.wantedModel(latest).GetDigest() == want.GetDigest()
	})
	switch {
	case errors.Is(err, kinds.ErrNotPulled):
		return err // a promotion would fail, and count toward flap protection
	case errors.Is(err, hastate.ErrPrecondition):
		return nil // the server cannot be told to load, so Promote has to do it
	case errors.Is(err, errLoadObsolete):
		return err
	case err != nil:
		// Log it here, because the nomination may no longer be waiting.
		h.log.Warn("the instance was nominated but could not be made ready", "model", want.GetDigest(), "error", err)
		return err
	}

	// Wait until the status shows the result.
	ctx, cancel = context.WithTimeout(h.ctx, settleTime)
	defer cancel()
	var last Snapshot
	settled := h.awaitSnapshot(ctx, func(latest Snapshot) bool {
		last = latest
		return !h.needsPreparation(latest)
	})
	if !settled {
		return fmt.Errorf("the model was loaded, but the instance is %s: %w", stateName(last.Status.State), ctx.Err())
	}
	return nil
}
