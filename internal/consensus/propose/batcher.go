// SPDX-License-Identifier: Apache-2.0

package propose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Defaults and limits.
const (
	// DefaultTimeout is the deadline of a proposal whose caller gave none.
	DefaultTimeout = 10 * time.Second
	// DefaultQueueCommands and DefaultQueueBytes bound what waits for its entry.
	DefaultQueueCommands = 64 << 10
	DefaultQueueBytes    = 64 << 20
	// MaxInFlight is how many log entries may be in flight. What arrives meanwhile is
	// gathered into the next entry; a second one goes at once only with a crowd.
	MaxInFlight = 2

	defaultEnqueue = time.Second
	defaultDrain   = 5 * time.Second

	// transferGap: refusals that are further apart are of two handovers. A proposal
	// is tried again several times a second, and leases are renewed about as often.
	transferGap = 3 * time.Second
)

// Applier is the part of *raft.Raft that a Batcher needs.
type Applier interface {
	Apply(cmd []byte, timeout time.Duration) raft.ApplyFuture
}

// BatcherConfig is what NewBatcher needs.
type BatcherConfig struct {
	Raft Applier
	// Check refuses a command that the state machine does not know, for example
	// one that a newer node has forwarded: in the log it would halt every node.
	// nil: none is refused.
	Check func(*pb.Command) error
	// Congested tells that the state machine cannot keep up: only what is of leases goes into the
	// log then. nil: it always can.
	Congested func() bool
	// Admit is asked for each command that is not of a lease, just before it goes into the log. Its
	// error refuses the command. cost is about how many bytes the command makes a node write. It
	// must not block. nil: all are admitted.
	Admit func(cmd *pb.Command, cost int) error
	// Evidence returns what to log with a command that ends a lease of a group, or nil. It is
	// called just before the entry gets its time. nil: there is never any.
	Evidence func(group string) *pb.LossEvidence
	// SlowCommit is how long an entry may take before it counts for LastSlowCommit.
	SlowCommit time.Duration
	// Leader tells who leads, for NotLeaderError; nil or "": not known.
	Leader func() (id, address string)
	// Wall stamps entries; nil: time.Now. For people, never for decisions.
	Wall func() time.Time
	// Timeout of a proposal without a deadline; 0: DefaultTimeout.
	Timeout time.Duration
	// Enqueue bounds the wait for Raft's main loop to take an entry; 0: 1 s.
	Enqueue time.Duration
	// Drain bounds the wait for entries in flight when Run ends; 0: 5 s.
	Drain time.Duration
	// QueueCommands bounds the commands in the queue. 0 selects the default.
	QueueCommands int
	// QueueBytes bounds their size. 0 selects the default.
	QueueBytes int
	Logger     *slog.Logger
}

func (c *BatcherConfig) complete() error {
	if c.Raft == nil {
		return errors.New("propose: BatcherConfig.Raft is required")
	}
	if c.Timeout < 0 || c.Enqueue < 0 || c.Drain < 0 || c.QueueCommands < 0 || c.QueueBytes < 0 {
		return errors.New("propose: timeouts and queue bounds must not be negative")
	}
	if c.Leader == nil {
		c.Leader = func() (string, string) { return "", "" }
	}
	if c.Congested == nil {
		c.Congested = func() bool { return false }
	}
	if c.Wall == nil {
		c.Wall = time.Now
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	c.Timeout = cmp.Or(c.Timeout, DefaultTimeout)
	c.Enqueue = cmp.Or(c.Enqueue, defaultEnqueue)
	c.Drain = cmp.Or(c.Drain, defaultDrain)
	c.QueueCommands = cmp.Or(c.QueueCommands, DefaultQueueCommands)
	c.QueueBytes = cmp.Or(c.QueueBytes, DefaultQueueBytes)
	return nil
}

// Batcher gathers commands into log entries. It may run on every node: where
// Raft does not lead, commands end with NotLeaderError at once.
type Batcher struct {
	cfg   BatcherConfig
	queue *queue

	// landed has room for one token: an entry was answered.
	landed chan struct{}

	// mu guards the fields below.
	mu   sync.Mutex
	pace pace
	// flights are the entries that Raft has and has not answered.
	flights map[*flight]struct{}
	// slowCommit is when the last entry that took longer than SlowCommit was answered.
	slowCommit time.Time
	// refusedFirst begins the newest run of entries that Raft refused because leadership is being
	// handed over. It is zero if the newest entry was not refused.
	refusedFirst time.Time
	// refusedLast ends that run.
	refusedLast time.Time
}

// flight is one entry under way.
type flight struct {
	items []*item
	begun time.Time
}

// NewBatcher does no I/O; commands wait until Run is called.
func NewBatcher(cfg BatcherConfig) (*Batcher, error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	return &Batcher{
		cfg:     cfg,
		queue:   newQueue("propose_queue", cfg.QueueCommands, cfg.QueueBytes),
		landed:  make(chan struct{}, 1),
		flights: make(map[*flight]struct{}),
	}, nil
}

// Propose puts a command into the log and waits for its result, at most until
// ctx ends. It does not retry and does not forward.
func (b *Batcher) Propose(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	return proposeTo(ctx, cmd, b.cfg.Timeout, b.push)
}

// ProposeAsync is Propose without the wait: done is called exactly once, at the
// latest when the configured timeout has passed.
func (b *Batcher) ProposeAsync(cmd *pb.Command, done func(*pb.Result, error)) {
	proposeAsyncTo(cmd, b.cfg.Timeout, done, b.push)
}

// push queues an item that the state machine knows how to apply.
func (b *Batcher) push(it *item) error {
	if b.cfg.Check != nil {
		if err := b.cfg.Check(it.cmd); err != nil {
			return fmt.Errorf("%w: %w", hastate.ErrInvalid, err)
		}
	}
	return b.queue.push(it)
}

func proposeAsyncTo(cmd *pb.Command, timeout time.Duration, done func(*pb.Result, error), push func(*item) error) {
	it, err := newItem(cmd, time.Now().Add(timeout), done)
	if err == nil {
		err = push(it)
	}
	if err != nil {
		done(nil, err)
	}
}

// proposeTo pushes an item and waits for it.
func proposeTo(
	ctx context.Context,
	cmd *pb.Command,
	timeout time.Duration,
	push func(*item) error,
) (*pb.Result, error) {
	ctx, cancel := withDeadline(ctx, timeout)
	defer cancel()
	type answer struct {
		res *pb.Result
		err error
	}
	got := make(chan answer, 1)
	deadline, _ := ctx.Deadline()
	it, err := newItem(cmd, deadline, func(res *pb.Result, err error) { got <- answer{res, err} })
	if err != nil {
		return nil, err
	}
	if err := push(it); err != nil {
		return nil, err
	}
	select {
	case a := <-got:
		return a.res, a.err
	case <-ctx.Done():
		it.giveUp(cause(ctx))
		// Whoever ended the item has called done by now or is about to.
		a := <-got
		return a.res, a.err
	}
}

// withDeadline makes sure that ctx has a deadline.
func withDeadline(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, timeout)
}

// Run feeds Raft until ctx ends. It then ends what is queued, and waits a
// bounded time for the entries in flight: Raft must be shut down after Run has
// returned, because it leaves futures unanswered when it stops.
func (b *Batcher) Run(ctx context.Context) error {
	var inFlight, sweeping sync.WaitGroup
	sweeping.Go(func() { keepSweeping(ctx, b.sweep) })
	defer sweeping.Wait()

	slots := make(chan struct{}, MaxInFlight)
	for {
		select {
		case <-ctx.Done():
			b.stop(&inFlight)
			return nil
		case slots <- struct{}{}:
		}
		items := b.admit(b.gather(ctx))
		if len(items) == 0 {
			<-slots
			continue
		}
		b.addEvidence(items)
		fl := &flight{items: items, begun: time.Now()}
		b.track(fl)
		future := b.cfg.Raft.Apply(encodeEntry(b.cfg.Wall().UnixMilli(), items), b.cfg.Enqueue)
		inFlight.Go(func() {
			err := future.Error()
			waiting := b.queue.waiting() // before some of those who are answered wait again
			settle(future, err, fl.items, b.notLeader)
			b.land(fl, waiting)
			b.noteTransfer(errors.Is(err, raft.ErrLeadershipTransferInProgress), time.Now())
			<-slots
		})
	}
}

// gather waits for the commands of the next entry; nil when ctx ends or when all that was
// queued has been given up.
func (b *Batcher) gather(ctx context.Context) []*item {
	for b.underWay() {
		b.queue.call(crowd, hastate.MaxEntryBytes/2)
		select {
		case <-ctx.Done():
			return nil
		case <-b.landed:
		case <-b.queue.ready:
			return b.pop(ctx)
		}
	}
	b.queue.call(1, 0)
	select {
	case <-ctx.Done():
		return nil
	case <-b.queue.ready:
	}
	b.mu.Lock()
	wanted, most := b.pace.company()
	b.mu.Unlock()
	if b.queue.waiting() < wanted {
		b.queue.call(wanted, hastate.MaxEntryBytes/2)
		linger := time.NewTimer(most)
		defer linger.Stop()
		select {
		case <-ctx.Done():
			return nil
		case <-b.queue.ready:
		case <-linger.C:
		}
	}
	items := b.pop(ctx)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pace.went(len(items), wanted)
	return items
}

// admit ends the items that Admit refuses, and returns the others. To ask when they are queued
// would be too early: the queue may hold more than a disk has room for.
func (b *Batcher) admit(items []*item) []*item {
	if b.cfg.Admit == nil {
		return items
	}
	admitted := items[:0]
	for _, it := range items {
		if !it.lease {
			if err := b.cfg.Admit(it.cmd, it.size+rewritten(it.cmd)); err != nil {
				it.finish(nil, err)
				continue
			}
		}
		admitted = append(admitted, it)
	}
	return admitted
}

func (b *Batcher) underWay() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.flights) > 0
}

func (b *Batcher) notLeader() error {
	id, address := b.cfg.Leader()
	return &hastate.NotLeaderError{LeaderID: id, LeaderAddress: address}
}

func (b *Batcher) track(fl *flight) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.flights[fl] = struct{}{}
}

// land notes that Raft has answered an entry, and how many commands waited then.
func (b *Batcher) land(fl *flight, waiting int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.flights, fl)
	if time.Since(fl.begun) > b.cfg.SlowCommit {
		b.slowCommit = time.Now()
	}
	b.pace.landed(len(fl.items), waiting, time.Since(fl.begun))
	retry.Wake(b.landed)
}

func (b *Batcher) noteTransfer(refused bool, now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case !refused:
		b.refusedFirst = time.Time{}
		b.refusedLast = time.Time{}
	case b.refusedFirst.IsZero(), now.Sub(b.refusedLast) > transferGap:
		b.refusedFirst, b.refusedLast = now, now
	default:
		b.refusedLast = now
	}
}

// TransferStuck is for how long Raft has refused every entry because leadership
// is being handed over; 0 if it does not. A handover is over after an election
// timeout, one way or the other; raft's mark of it may stay (hashicorp/raft#696),
// and then a leader takes nothing any more: only a restart of the node helps.
//
// It is the time between two refusals, not since the first: after a handover that
// has come about, this node proposes nothing more, and the last thing that it was
// told stays a refusal however well it is.
func (b *Batcher) TransferStuck() time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.refusedLast.Sub(b.refusedFirst)
}

// sweep enforces deadlines while Raft does not answer.
func (b *Batcher) sweep(now time.Time) {
	b.queue.expire(now)
	b.giveUpFlights(func(it *item) bool { return now.After(it.deadline) })
}

// giveUpFlights gives up the late items of all flights.
func (b *Batcher) giveUpFlights(late func(*item) bool) {
	b.mu.Lock()
	var items []*item
	for fl := range b.flights {
		items = append(items, fl.items...)
	}
	b.mu.Unlock()
	for _, it := range items {
		if late(it) {
			it.giveUp(context.DeadlineExceeded)
		}
	}
}

// stop ends what is queued and waits, bounded, for what is in flight.
func (b *Batcher) stop(inFlight *sync.WaitGroup) {
	b.queue.close()
	settled := make(chan struct{})
	go func() {
		inFlight.Wait()
		close(settled)
	}()
	select {
	case <-settled:
	case <-time.After(b.cfg.Drain):
		b.cfg.Logger.Warn("timed out waiting for Raft entries in flight; their outcome is unknown",
			"timeout", b.cfg.Drain)
		b.giveUpFlights(func(*item) bool { return true })
	}
}
