// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Holder keeps the lease of one group for one instance. Its methods are safe for concurrent use.
// Run must be called once.
type Holder struct {
	cfg Config
	log *slog.Logger
	// startedAt is when the node started.
	startedAt clock.Instant
	// events carries events to the loop. It is never closed.
	events chan event
	// exited is closed by Run when it reads no more events.
	exited  chan struct{}
	started atomic.Bool
	// ids numbers the requests to the loop.
	ids atomic.Uint64
	// loadSlot is a semaphore that admits one load, wake-up or suspension at a time. Run takes it
	// permanently before it returns.
	loadSlot chan struct{}
	// wakeRequested is signaled when standby.wake is set.
	wakeRequested chan struct{}
	// ctx bounds all calls to the instance and the log. It outlives Run's context, so that a
	// stopping holder can still fence and release. Run sets it before the instance has a status.
	ctx context.Context

	// mu guards the fields below.
	mu      sync.Mutex
	snap    Snapshot
	standby standby
	// warmedAt is when NoteWarmed was last called, or 0 if the cache is not known to be warm.
	warmedAt clock.Instant
	// cancelled has the last maxCancelled drains that were canceled, newest first.
	cancelled []*pb.Transition
	// changed is closed and replaced whenever snap is published.
	changed chan struct{}
}

// New checks the configuration and returns a Holder. It does no I/O.
func New(cfg Config) (*Holder, error) {
	cfg.setDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	h := &Holder{
		cfg:           cfg,
		log:           cfg.Logger.With("group", cfg.Group),
		startedAt:     cfg.Clock.Now(),
		events:        make(chan event, 64),
		exited:        make(chan struct{}),
		loadSlot:      make(chan struct{}, 1),
		wakeRequested: make(chan struct{}, 1),
		changed:       make(chan struct{}),
	}
	h.standby.suspending = cfg.Spare // a spare rests until Join
	h.snap = Snapshot{Group: cfg.Group, NodeID: cfg.NodeID, Phase: phaseIdle.String()}
	return h, nil
}

// stateIsCurrent reports whether the local state is about as new as the leader's.
func (h *Holder) stateIsCurrent() bool { return h.cfg.Current == nil || h.cfg.Current() }

// Status returns the latest snapshot.
func (h *Holder) Status() Snapshot {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.snap
}

// Primary reports whether the instance may be given requests as the primary at this moment, and
// under which epoch. It reads the clock, so it must be called for each request.
func (h *Holder) Primary() (epoch uint64, ok bool) {
	snap := h.Status()
	// The clock is read last: an old snapshot can then only understate the lease.
	return snap.Role.Epoch, snap.Role.Kind == RolePrimary && h.cfg.Clock.Now() < snap.ValidUntil
}

// Holds reports whether the lease of an epoch is valid at this moment. Unlike Primary, it is also
// true during a drain, because requests that began under the lease may still be answered. That
// includes the requests of an earlier epoch that continue after a pause.
func (h *Holder) Holds(epoch uint64) bool {
	snap := h.Status()
	continued := snap.continues(epoch) && snap.Role.Kind != RoleStandby
	return (snap.Epoch == epoch || continued) && h.cfg.Clock.Now() < snap.ValidUntil
}

// publish replaces the snapshot, and wakes the goroutines that wait for a change.
func (h *Holder) publish(snap Snapshot) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.snap = snap
	if !snap.isReady() || snap.Role.Kind == RolePrimary {
		// Cache warming counts only while the instance remains a READY standby.
		h.warmedAt = 0
	}
	close(h.changed)
	h.changed = make(chan struct{})
}

// watchSnapshot returns the snapshot, and a channel that is closed when the next one is published.
func (h *Holder) watchSnapshot() (Snapshot, <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.snap, h.changed
}

// Nominate asks for consent to a grant. If the request says to prepare, it first brings the
// instance to READY if it can, which may take until ctx ends.
func (h *Holder) Nominate(ctx context.Context, req *peerpb.NominateRequest) *peerpb.NominateResponse {
	ctx, cancel := retry.DefaultTimeout(ctx, DefaultPromoteTimeout)
	defer cancel()
	if refusal := h.wakeFor(ctx, req); refusal != nil {
		return refusal
	}
	if err := h.prepare(ctx, req); err != nil {
		return &peerpb.NominateResponse{Reason: input.RecordText("prepare the instance: " + hastate.Reason(err))}
	}

	// An unclean instance is usually demoted in a moment, so wait for that and ask again.
	for {
		id := h.ids.Add(1)
		answer, err := h.sendAndWait(ctx, id, evNominate{id: id, req: req})
		if err != nil {
			return &peerpb.NominateResponse{Reason: hastate.Reason(err)}
		}
		resp := answer.(*peerpb.NominateResponse)
		if resp.GetReason() != reasonUnclean {
			return resp
		}
		if askAgain := h.awaitClean(ctx); !askAgain {
			return resp
		}
	}
}

// awaitClean waits until the instance is no longer unclean, or its Demote has failed. It reports
// false if ctx ends or the holder stops first. The wait is worthwhile because the nomination itself
// may have started the cleanup, by telling this node that the group has had an epoch.
func (h *Holder) awaitClean(ctx context.Context) bool {
	for {
		snap, changed := h.watchSnapshot()
		demoteFailed := snap.Unfenced != ""
		if !snap.Unclean || demoteFailed {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		case <-h.exited:
			return false
		}
	}
}

// Granted tells the holder of a committed grant, which its own state may not have yet.
func (h *Holder) Granted(ctx context.Context, group *pb.Group) {
	if group.GetName() != h.cfg.Group {
		return
	}
	h.send(ctx, evRecord{group: group})
}

// Fence gives up the lease of an epoch, if it is held here. It returns when the instance is silent.
func (h *Holder) Fence(ctx context.Context, req *peerpb.FenceRequest) *peerpb.FenceResponse {
	id := h.ids.Add(1)
	answer, err := h.sendAndWait(ctx, id, evFence{id: id, req: req})
	if err != nil {
		// Take the request off the machine's list of waiters. This send needs no deadline, because
		// the loop keeps reading until it exits.
		h.send(context.WithoutCancel(ctx), evFenceAbandoned{id: id})
		return &peerpb.FenceResponse{Reason: hastate.Reason(err)}
	}
	return answer.(*peerpb.FenceResponse)
}

// CancelDrain cancels a drain that a Fence has begun, so that the instance keeps serving under its
// epoch. That is possible only while the drain waits for the gate and the instance was told
// nothing.
func (h *Holder) CancelDrain(ctx context.Context, req *peerpb.CancelDrainRequest) *peerpb.CancelDrainResponse {
	id := h.ids.Add(1)
	drain := h.Draining() // read it now, because a canceled drain leaves no trace
	answer, err := h.sendAndWait(ctx, id, evCancelDrain{id: id, epoch: req.GetEpoch()})
	if err != nil {
		return &peerpb.CancelDrainResponse{Reason: hastate.Reason(err)}
	}
	resp := answer.(*peerpb.CancelDrainResponse)
	if resp.GetServes() {
		h.noteCancelled(drain, req.GetEpoch(), time.Now())
	}
	return resp
}

// Draining describes the drain in progress. It returns nil if there is none.
func (h *Holder) Draining() *pb.Drain {
	snap := h.Status()
	if snap.Drain == nil {
		return nil
	}
	now := h.cfg.Clock.Now()
	// Count the requests at the gate if there is one, and otherwise as the instance reports them.
	requests := uint64(snap.Status.InFlight) + uint64(snap.Status.Queued)
	if h.cfg.Requests != nil {
		requests = uint64(h.cfg.Requests.Running()) //nolint:gosec // a count
	}
	return &pb.Drain{
		Group:    snap.Group,
		NodeId:   snap.NodeID,
		To:       snap.Drain.To,
		Reason:   snap.Drain.Reason,
		Requests: uint32(min(requests, math.MaxUint32)),
		ForMs:    clock.Millis(now.Sub(snap.Drain.Since)),
		LeftMs:   clock.Millis(max(snap.Drain.End.Sub(now), 0)),
	}
}

// Handoff gives up the lease for a graceful stop. Running work gets up to drain to finish, and then
// the group is released to another node. This node takes no lease from now on. reason is for the
// history: election.ReasonStopping if the stop is planned.
func (h *Holder) Handoff(ctx context.Context, drain time.Duration, reason string) error {
	id := h.ids.Add(1)
	if _, err := h.sendAndWait(ctx, id, evHandoff{id: id, drain: drain, reason: reason}); err != nil {
		return fmt.Errorf("hand off group %q: %w", h.cfg.Group, err)
	}
	return nil
}

// Rejoin undoes Handoff, for a node that has stopped only its model server.
func (h *Holder) Rejoin(ctx context.Context) { h.send(ctx, evRejoin{}) }

// request is an event whose sender waits for the actAnswer with the same id.
type request struct {
	event
	id uint64
	// answer has room for one value.
	answer chan any
}

// sendAndWait sends an event to the loop, and waits for the machine's answer.
func (h *Holder) sendAndWait(ctx context.Context, id uint64, ev event) (any, error) {
	req := request{event: ev, id: id, answer: make(chan any, 1)}
	if !h.send(ctx, req) {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		return nil, fmt.Errorf("%w: the holder was stopped", hastate.ErrClosed)
	}
	select {
	case answer := <-req.answer:
		return answer, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-h.exited:
		// The loop may have answered just before it exited.
		select {
		case answer := <-req.answer:
			return answer, nil
		default:
			return nil, fmt.Errorf("%w: the holder was stopped", hastate.ErrClosed)
		}
	}
}

// send passes an event to the loop, and reports whether it could.
func (h *Holder) send(ctx context.Context, ev event) bool {
	// Check this first, because the channel may have room after the loop has exited.
	select {
	case <-h.exited:
		return false
	default:
	}
	select {
	case h.events <- ev:
		return true
	case <-ctx.Done():
		return false
	case <-h.exited:
		return false
	}
}

// awaitSnapshot waits for a snapshot that fits. It reports false if ctx ends first.
func (h *Holder) awaitSnapshot(ctx context.Context, fits func(Snapshot) bool) bool {
	for {
		snap, changed := h.watchSnapshot()
		if fits(snap) {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}
