// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// maxWaitingBytes bounds the operations that wait for an answer; a further one
	// waits in its caller.
	maxWaitingBytes = 32 << 20
	// itemOverheadBytes is what an operation costs beside its own bytes.
	itemOverheadBytes = 256
	// maxReopens bounds how often one operation may find its writer's number
	// unknown.
	maxReopens = 3
)

// writer sends operations over one stream at a time and resends them with the
// same number until each is answered or given up. Linearizable reads go the same way,
// without a number.
//
// The stream goes to the leader, if a node names one that can be reached: any other
// node would have to ask it.
//
// A writer's number and its window belong to a generation: when the cluster has
// forgotten the number a new generation begins, and operations of the old one
// keep their old numbers.
type writer struct {
	c    *Client
	wake chan struct{} // capacity 1: the queue or the window changed
	// unnumbered has room for one token: a write waits for a generation.
	unnumbered chan struct{}
	// drained has room for one token: see drain.
	drained chan struct{}
	bytes   *semaphore.Weighted
	slots   *semaphore.Weighted
	// reads are the places of reads, which so do not wait for those of writes.
	reads *semaphore.Weighted

	mu     sync.Mutex // guards all below and the fields of items and generations
	closed bool
	nextID uint64
	queue  []*item          // to be sent, by id: ids of resent ones are lower
	sent   map[uint64]*item // sent on the current stream and not answered, by id
	// owed is how many of those that were given up the node at the other end has not answered
	// either.
	owed int
	// resting wait for their turn to be put back into the queue.
	resting map[*item]struct{}
	gen     *generation // nil: open one before a new operation is sent
	last    error       // why the last stream broke, nil after an answer
	// quiet is when the current wait for an answer began.
	quiet time.Time
	// alarm rings at due, the earliest deadline that nothing else keeps; nil and zero: there
	// is none.
	alarm *time.Timer
	due   time.Time
	// moving: a node has named the leader. Nothing more is sent on this stream; the next
	// one goes there.
	moving bool
	route  route
	// nameless: the stream was opened before the cluster's id was known, so that a node of any
	// cluster has let it in. It is left before a write is sent.
	nameless bool
}

// item is one operation under way.
type item struct {
	id uint64
	// encoded are the operations, as they stand in a pb.PipelineItem; ops is how many.
	encoded []byte
	ops     int
	// get is a read, in place of operations. It has no number and is never in doubt.
	get  *pb.GetRequest
	size int64
	done chan outcome // capacity 1; gets exactly one
	// deadline is that of an operation whose context has none; zero if it has.
	deadline time.Time
	// unwatch ends the watch over the context of an operation for which nobody need wait; nil:
	// there is none.
	unwatch func() bool

	gen *generation // nil until it is numbered
	seq uint64
	// maybe is set if the item may have been applied.
	maybe bool
	// maybeBefore is set if an attempt before the newest one may have applied it.
	maybeBefore bool
	over        bool // an outcome was given
	reopens     int
	back        retry.Backoff // between attempts that found a full queue
}

type outcome struct {
	results []*pb.SessionOpResult
	session *pb.Session // of a read
	err     error
}

func newWriter(c *Client) *writer {
	return &writer{
		c: c, wake: make(chan struct{}, 1), unnumbered: make(chan struct{}, 1), drained: make(chan struct{}, 1),
		sent: make(map[uint64]*item), resting: make(map[*item]struct{}),
		bytes: semaphore.NewWeighted(maxWaitingBytes),
		slots: semaphore.NewWeighted(hastate.MaxClientWindow),
		reads: semaphore.NewWeighted(hastate.MaxClientWindow),
	}
}

func (w *writer) poke() { retry.Wake(w.wake) }

func (c *Client) startWriter() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return fmt.Errorf("client: %w", hastate.ErrClosed)
	}
	if !c.writing {
		c.writing = true
		c.wg.Go(func() { c.writer.run(c.ctx) })
	}
	return nil
}

func (w *writer) lastError() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.last
}

// notSent is the error of an operation that was certainly not applied when its time was
// over. cause is why that is.
func (c *Client) notSent(cause, last error) error {
	cause = c.withExpiry(cause)
	if c.leaderless.Load() && !errors.Is(last, hastate.ErrNoLeader) {
		return fmt.Errorf("not done: %w (%w)", &hastate.NotLeaderError{}, cause)
	}
	if last == nil {
		return fmt.Errorf("not done: %w", cause)
	}
	return fmt.Errorf("not done: %w: %w", cause, last)
}

// finish gives an operation its outcome. w.mu is held.
func (w *writer) finish(it *item, o outcome) {
	if it.over {
		return
	}
	it.over = true
	w.unsend(it)
	delete(w.resting, it)
	if it.gen != nil {
		it.gen.answered(it.seq)
	}
	w.release(it)
	if it.unwatch != nil {
		it.unwatch()
	}
	it.done <- o
}

// unsend takes an operation off the stream. w.mu is held.
func (w *writer) unsend(it *item) {
	delete(w.sent, it.id)
	w.drain()
}

// abandon gives up an operation whose time is over. cause is why.
func (w *writer) abandon(it *item, cause error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.giveUp(it, cause)
}

// giveUp is abandon with w.mu held.
func (w *writer) giveUp(it *item, cause error) {
	if it.over {
		return
	}
	if i := slices.Index(w.queue, it); i >= 0 {
		w.queue = slices.Delete(w.queue, i, i+1)
	}
	if w.sent[it.id] != nil {
		w.owed++
	}
	err := w.c.notSent(cause, w.last)
	if it.maybe {
		unknown := &hastate.OutcomeUnknownError{Reason: "timed out waiting for a response"}
		err = fmt.Errorf("%w: %w", unknown, w.c.withExpiry(cause))
	}
	w.finish(it, outcome{err: err})
	w.poke()
}

// failUnnumbered ends the writes that wait for a number that they will not get.
func (w *writer) failUnnumbered(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, it := range w.queue {
		if it.get == nil && it.gen == nil {
			w.finish(it, outcome{err: err})
		}
	}
	w.queue = slices.DeleteFunc(w.queue, func(it *item) bool { return it.over })
}

// failAll ends all operations with err, or with an OutcomeUnknownError those that
// may have been applied.
func (w *writer) failAll(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requeue()
	for _, it := range append(w.queue, slices.Collect(maps.Keys(w.resting))...) {
		o := outcome{err: err}
		if it.maybe {
			o.err = &hastate.OutcomeUnknownError{Reason: err.Error()}
		}
		w.finish(it, o)
	}
	w.queue = nil
}

// undone notes that nothing was done of what was sent on the current stream. w.mu is held.
func (w *writer) undone() {
	for _, it := range w.sent {
		it.maybe = it.maybeBefore
	}
}

// requeue puts what was not answered on a broken stream back into the queue. w.mu
// is held.
func (w *writer) requeue() {
	for _, it := range w.sent {
		w.queue = append(w.queue, it)
	}
	clear(w.sent)
	slices.SortFunc(w.queue, func(a, b *item) int {
		if a.id < b.id {
			return -1
		}
		return 1
	})
}

// run serves one stream after the other until ctx ends.
func (w *writer) run(ctx context.Context) {
	defer func() {
		w.mu.Lock()
		w.closed = true
		if w.alarm != nil {
			w.alarm.Stop()
		}
		w.mu.Unlock()
		w.failAll(fmt.Errorf("client: %w", hastate.ErrClosed))
	}()
	var numbering sync.WaitGroup
	numbering.Go(func() { w.number(ctx) })
	defer numbering.Wait()
	back := newBackoff()
	patience := w.c.opts.AttemptTimeout
	refused := make(refusals)
	for w.waitQueue(ctx) {
		ep, err := w.endpoint()
		if err != nil {
			return
		}
		answered, err := w.serve(ctx, ep, patience)
		if ctx.Err() != nil {
			return
		}
		if errors.Is(err, errMoved) {
			back.Reset()
			patience = w.c.opts.AttemptTimeout
			continue
		}
		if answered {
			clear(refused)
		}
		if refused.final(w.c.pool, ep, err) {
			w.failAll(err)
			continue
		}
		w.c.learnLeader(err)
		w.mu.Lock()
		if errors.Is(err, hastate.ErrOtherCluster) {
			w.undone()
		}
		w.requeue()
		w.last = alone(ep, err)
		w.route.failed(ep.addr, answered && !refuses(err), time.Now())
		w.mu.Unlock()
		w.c.log.Warn("session stream failed, resending", "address", ep.addr, "error", err)
		w.c.pool.blame(ep, err)
		if answered {
			back.Reset()
			patience = w.c.opts.AttemptTimeout
		} else if errors.Is(err, errSilent) {
			// All nodes are slow rather than one hung: sending everything again and
			// again would make them slower.
			patience = min(2*patience, maxPatience*w.c.opts.AttemptTimeout)
		}
		if back.Wait(ctx) != nil {
			return
		}
	}
}

// waitQueue waits until there is something to send.
func (w *writer) waitQueue(ctx context.Context) bool {
	for {
		w.mu.Lock()
		n := len(w.queue)
		w.mu.Unlock()
		if n > 0 {
			return true
		}
		select {
		case <-w.wake:
		case <-ctx.Done():
			return false
		}
	}
}
