// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Config is what a Holder needs. All fields are required but those that say
// otherwise.
type Config struct {
	NodeID string
	// Group is "default" if empty.
	Group    string
	Instance Instance
	// Standby is what the instance does while another one serves. Suspender is needed unless it is
	// hot.
	Standby   instance.Standby
	Suspender instance.Suspender
	// Spare is set if the instance is on spare GPUs. It is then woken and suspended by others: see
	// Join and Rest.
	Spare bool
	// Preload is set if the server loads its configured model only when it is told to.
	Preload bool
	// Address is where the instance's clients reach it.
	Address string
	// Tags may be nil.
	Tags    *pb.InstanceTags
	Profile election.Profile
	// Clock is clock.Boot if nil.
	Clock    clock.Clock
	State    State
	Proposer Proposer
	// Current reports whether the state is about as new as the leader's; nil: it always is. The
	// instance is told to load no model meanwhile.
	Current func() bool
	// Requests may be nil: then only the instance knows what it has to finish.
	Requests Requests
	// Failsafe collects a promise from every voter when renewals do not commit. It may be nil.
	Failsafe func(
		ctx context.Context,
		lease election.Lease,
		deadline clock.Instant,
		paused, resumedAgo time.Duration,
	) error
	// DiskTrouble reports that this node's disk is slow or down. It must not block, and may be nil.
	DiskTrouble func() bool
	// MaxPause is how long running requests wait for the next grant after a lapse. It must be 0
	// unless the gate is the fence.
	MaxPause time.Duration
	// DemoteAborts is set if Demote ends the instance's work. It is then put off while requests are
	// paused.
	DemoteAborts bool
	// Moved: a former process of this node may have run beside another instance, which nobody can
	// silence from here.
	Moved bool
	// BareAfter is after what time a primary without a model is told to load it; 0: 30 s.
	BareAfter time.Duration
	// Logger may be nil.
	Logger *slog.Logger
	// Kill is the fence of last resort, nil if there is none. nil as its result
	// says that the process is certainly gone.
	Kill func(ctx context.Context, reason string) error
	// OnRole is told each role before anything else is done under it. It must not
	// block. May be nil.
	OnRole func(Role)
	// OnLease is told each change of a lease: its beginning and renewals before
	// anything is done under them, its end when the role was taken back and the
	// instance is silent, before anybody else hears of that. It must not block. May
	// be nil.
	OnLease func(LeaseChange)
}

// Holder keeps the lease of one group beside one instance. Its methods may be
// called by many goroutines; Run must be called once.
type Holder struct {
	cfg Config
	log *slog.Logger
	// began is when the node did.
	began clock.Instant
	// events brings what happened to the loop. Nobody closes it.
	events chan event
	// exit is closed by Run when it reads no more events.
	exit    chan struct{}
	started atomic.Bool
	ids     atomic.Uint64
	// loading admits one Load at a time. Run takes it for good when it ends.
	loading chan struct{}
	// wakeRequested has a token when standby.wake was set.
	wakeRequested chan struct{}
	// ctx ends all calls; it ends after Run's own. Run sets it before anything is known of the
	// instance.
	ctx context.Context

	// mu guards all below.
	mu      sync.Mutex
	snap    Snapshot
	standby standby
	// warmedAt is when NoteWarmed was last called, or 0 if the cache is not known to be warm.
	warmedAt clock.Instant
	// cancelled are the newest drains that were taken back, the last one first; at most
	// maxCancelled.
	cancelled []*pb.Transition
	// news is closed, and replaced, when snap changes.
	news chan struct{}
}

// New checks the configuration; it does no I/O.
func New(cfg Config) (*Holder, error) {
	cfg.Group = cmp.Or(cfg.Group, hastate.DefaultGroup)
	if cfg.Clock == nil {
		cfg.Clock = clock.Boot{}
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.BareAfter = cmp.Or(cfg.BareAfter, defaultBareAfter)
	if cfg.OnRole == nil {
		cfg.OnRole = func(Role) {}
	}
	if cfg.OnLease == nil {
		cfg.OnLease = func(LeaseChange) {}
	}
	switch {
	case cfg.NodeID == "" || len(cfg.NodeID) > hastate.MaxNameBytes:
		return nil, fmt.Errorf("%w: node id %q must have 1 to %d bytes",
			hastate.ErrInvalid, cfg.NodeID, hastate.MaxNameBytes)
	case len(cfg.Group) > hastate.MaxNameBytes:
		return nil, fmt.Errorf("%w: group %q must have at most %d bytes",
			hastate.ErrInvalid, cfg.Group, hastate.MaxNameBytes)
	case len(cfg.Address) > hastate.MaxURIBytes:
		return nil, fmt.Errorf("%w: address of the instance must have at most %d bytes",
			hastate.ErrInvalid, hastate.MaxURIBytes)
	case cfg.Instance == nil || cfg.State == nil || cfg.Proposer == nil:
		return nil, fmt.Errorf("%w: a holder needs an instance, the state and a proposer", hastate.ErrInvalid)
	case cfg.Standby.Suspends() && cfg.Suspender == nil:
		return nil, fmt.Errorf("%w: standby mode %s needs an instance that implements instance.Suspender",
			hastate.ErrInvalid, cfg.Standby)
	}
	if err := cfg.Profile.Validate(); err != nil {
		return nil, fmt.Errorf("%w: profile %q: %w", hastate.ErrInvalid, cfg.Profile.Name, err)
	}
	h := &Holder{
		cfg:           cfg,
		log:           cfg.Logger.With("group", cfg.Group),
		began:         cfg.Clock.Now(),
		events:        make(chan event, 64),
		exit:          make(chan struct{}),
		loading:       make(chan struct{}, 1),
		wakeRequested: make(chan struct{}, 1),
		news:          make(chan struct{}),
	}
	h.standby.suspending = cfg.Spare
	h.snap = Snapshot{Group: cfg.Group, NodeID: cfg.NodeID, Phase: phaseIdle.String()}
	return h, nil
}

// Status is how the holder stands.
func (h *Holder) Status() Snapshot {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.snap
}

// Primary reports whether the instance may be given requests as the primary at
// this moment, and under which epoch. It is to be asked for each request: it
// reads the clock.
func (h *Holder) Primary() (epoch uint64, ok bool) {
	s := h.Status()
	// The clock is read last: what was read before can only have become less true.
	return s.Role.Epoch, s.Role.Kind == RolePrimary && h.cfg.Clock.Now() < s.ValidUntil
}

// Holds reports whether the lease of an epoch is valid at this moment. Unlike Primary it says so
// also while the instance drains: what was begun under the lease may still be answered. That
// includes requests of an earlier epoch that continue after a pause.
func (h *Holder) Holds(epoch uint64) bool {
	s := h.Status()
	return (s.Epoch == epoch || s.continues(epoch) && s.Role.Kind != RoleStandby) && h.cfg.Clock.Now() < s.ValidUntil
}

// publish replaces the snapshot.
func (h *Holder) publish(s Snapshot) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.snap = s
	if s.Status.State != pb.InstanceState_INSTANCE_STATE_READY || s.Role.Kind == RolePrimary {
		h.warmedAt = 0
	}
	close(h.news)
	h.news = make(chan struct{})
}

// watchSnapshot returns the snapshot and a channel that is closed when there is
// another.
func (h *Holder) watchSnapshot() (Snapshot, <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.snap, h.news
}

// Nominate asks for consent to a grant. With prepare it first brings the
// instance to READY if it can; that may take until ctx ends.
func (h *Holder) Nominate(ctx context.Context, req *pb.NominateRequest) *pb.NominateResponse {
	ctx, cancel := retry.DefaultTimeout(ctx, DefaultPromoteTimeout)
	defer cancel()
	if refusal := h.wakeFor(ctx, req); refusal != nil {
		return refusal
	}
	if err := h.prepare(ctx, req); err != nil {
		return &pb.NominateResponse{Reason: input.RecordText("prepare the instance: " + hastate.Reason(err))}
	}
	for {
		id := h.ids.Add(1)
		got, err := h.ask(ctx, id, evNominate{id: id, req: req})
		if err != nil {
			return &pb.NominateResponse{Reason: hastate.Reason(err)}
		}
		r := got.(*pb.NominateResponse)
		if r.GetReason() != reasonUnclean || !h.awaitClean(ctx) {
			return r
		}
	}
}

// awaitClean waits until the instance is no longer unclean, or Demote has failed: then a nomination
// that was refused for that is worth another question. That the group was ever granted may be news
// to this node, and the Demote that follows takes no time.
func (h *Holder) awaitClean(ctx context.Context) bool {
	for {
		s, news := h.watchSnapshot()
		if !s.Unclean || s.Unfenced != "" {
			return true
		}
		select {
		case <-news:
		case <-ctx.Done():
			return false
		case <-h.exit:
			return false
		}
	}
}

// Granted takes notice of a committed grant.
func (h *Holder) Granted(ctx context.Context, group *pb.Group) {
	if group.GetName() != h.cfg.Group {
		return
	}
	h.tell(ctx, evRecord{group: group})
}

// Fence gives up the lease of an epoch, if it is held here; it answers when the
// instance is silent.
func (h *Holder) Fence(ctx context.Context, req *pb.FenceRequest) *pb.FenceResponse {
	id := h.ids.Add(1)
	got, err := h.ask(ctx, id, evFence{id: id, req: req})
	if err != nil {
		h.tell(context.WithoutCancel(ctx), evForgone{id: id}) // the loop always reads
		return &pb.FenceResponse{Reason: hastate.Reason(err)}
	}
	return got.(*pb.FenceResponse)
}

// CancelDrain takes back a drain that a Fence has begun: the instance goes on serving under its
// epoch. That is possible as long as it was told nothing, and only its gate waits.
func (h *Holder) CancelDrain(ctx context.Context, req *pb.CancelDrainRequest) *pb.CancelDrainResponse {
	id := h.ids.Add(1)
	drain := h.Draining()
	got, err := h.ask(ctx, id, evCancelDrain{id: id, epoch: req.GetEpoch()})
	if err != nil {
		return &pb.CancelDrainResponse{Reason: hastate.Reason(err)}
	}
	r := got.(*pb.CancelDrainResponse)
	if r.GetServes() {
		h.noteCancelled(drain, req.GetEpoch(), time.Now())
	}
	return r
}

// Draining is how the instance drains, nil if it does not.
func (h *Holder) Draining() *pb.Drain {
	s := h.Status()
	if s.Drain == nil {
		return nil
	}
	now := h.cfg.Clock.Now()
	requests := uint64(s.Status.InFlight) + uint64(s.Status.Queued)
	if h.cfg.Requests != nil {
		requests = uint64(h.cfg.Requests.Running()) //nolint:gosec // a count
	}
	return &pb.Drain{
		Group:    s.Group,
		NodeId:   s.NodeID,
		To:       s.Drain.To,
		Reason:   s.Drain.Reason,
		Requests: uint32(min(requests, math.MaxUint32)),
		ForMs:    clock.Millis(now.Sub(s.Drain.Since)),
		LeftMs:   clock.Millis(max(s.Drain.End.Sub(now), 0)),
	}
}

// Handoff gives up the lease in good order, and for good: running work may finish for as long as
// drain says, then the group is released so that another node takes over. From now on this node
// takes no lease. reason is for the history: election.ReasonStopping if the stop is planned.
func (h *Holder) Handoff(ctx context.Context, drain time.Duration, reason string) error {
	id := h.ids.Add(1)
	if _, err := h.ask(ctx, id, evHandoff{id: id, drain: drain, reason: reason}); err != nil {
		return fmt.Errorf("hand off group %q: %w", h.cfg.Group, err)
	}
	return nil
}

// question is an event whose answer somebody waits for.
type question struct {
	event
	id uint64
	// answer has room for one value.
	answer chan any
}

func (h *Holder) ask(ctx context.Context, id uint64, ev event) (any, error) {
	q := question{event: ev, id: id, answer: make(chan any, 1)}
	if !h.tell(ctx, q) {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		return nil, fmt.Errorf("%w: the holder was stopped", hastate.ErrClosed)
	}
	select {
	case got := <-q.answer:
		return got, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-h.exit:
		select {
		case got := <-q.answer:
			return got, nil
		default:
			return nil, fmt.Errorf("%w: the holder was stopped", hastate.ErrClosed)
		}
	}
}

// tell brings an event to the loop and reports whether it did.
func (h *Holder) tell(ctx context.Context, ev event) bool {
	select {
	case <-h.exit:
		return false
	default:
	}
	select {
	case h.events <- ev:
		return true
	case <-ctx.Done():
		return false
	case <-h.exit:
		return false
	}
}

// prepare brings the instance to READY with the model that the group wants, if
// that was asked for and the instance can be told to.
func (h *Holder) prepare(ctx context.Context, req *pb.NominateRequest) error {
	s := h.Status()
	if !req.GetPrepare() || !free(s) || !h.preparable(s) {
		return nil // the machine answers
	}
	select {
	case h.loading <- struct{}{}:
	case <-ctx.Done():
		return fmt.Errorf("%w: the instance is still loading a model", ctx.Err())
	case <-h.exit:
		return hastate.ErrClosed
	}
	// A large model takes longer than a nomination waits, and a load that is cut has to begin anew:
	// it goes on, for the next one.
	ready := make(chan error, 1)
	go func() {
		defer func() { <-h.loading }()
		ready <- h.makeReady()
	}()
	select {
	case err := <-ready:
		return err
	case <-ctx.Done():
		return fmt.Errorf("%w: the model load continues in the background", ctx.Err())
	}
}

// preparable reports whether the instance could be made a better candidate.
func (h *Holder) preparable(s Snapshot) bool {
	switch s.Status.State {
	case pb.InstanceState_INSTANCE_STATE_WARM, pb.InstanceState_INSTANCE_STATE_LIVE:
		return true
	case pb.InstanceState_INSTANCE_STATE_LOADING:
		return s.Known
	case pb.InstanceState_INSTANCE_STATE_READY:
		want := h.wanted(s).GetDigest()
		return want != "" && s.Status.Model.GetDigest() != want
	}
	return false
}
