// SPDX-License-Identifier: Apache-2.0

package attempts

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Server is a group's model server on a node. Node is empty for the local one.
type Server struct{ Group, Node string }

// Attempt is one try of a request of type R. Set the exported fields before Start.
type Attempt[R any] struct {
	Request R
	Server  Server
	// Epoch is the lease under which it began, or 0.
	Epoch uint64
	// Slot is set if it counts against the server's capacity.
	Slot bool
	// Clients is protocol.Placement.Clients. It is set before the attempt enters a table.
	Clients int
	// Unlimited is set if that placement had no Limit.
	Unlimited bool
	// Failover belongs to the gate's watcher.
	Failover Failover

	kind    atomic.Uint32
	beganAs Kind
	// waitingSince is in Unix nanoseconds, or 0.
	waitingSince atomic.Int64
	// sendDelay is the time from its start until NoteSent.
	sendDelay atomic.Int64
	// outputs counts the parts of the response that had output of the model.
	outputs atomic.Uint64
	began   time.Time
	cancel  context.CancelCauseFunc

	// mu guards the fields below.
	mu       sync.Mutex
	cause    error
	canceled time.Time
	ended    bool
}

// Failover is what became of the remote primary of a leased attempt.
type Failover struct {
	// Lost is set if the primary was silent when it was last seen.
	Lost bool
	// Regranted is the newest epoch that the same node was seen to hold, or 0.
	Regranted uint64
	// Replaced is when another primary was first seen, or zero.
	Replaced time.Time
}

// Start returns the context of the attempt.
func (a *Attempt[R]) Start(ctx context.Context, kind Kind) context.Context {
	a.kind.Store(uint32(kind))
	a.beganAs = kind
	a.began = time.Now()
	ctx, a.cancel = context.WithCancelCause(ctx)
	return ctx
}

// Began is when Start was called.
func (a *Attempt[R]) Began() time.Time { return a.began }

// NoteSent records that the request leaves for the local server now.
func (a *Attempt[R]) NoteSent() { a.sendDelay.Store(int64(time.Since(a.Began()))) }

// SentAt returns the time of NoteSent, or else when the attempt began.
func (a *Attempt[R]) SentAt() time.Time { return a.Began().Add(time.Duration(a.sendDelay.Load())) }

// NoteOutput records a part of the response that has output of the model.
func (a *Attempt[R]) NoteOutput() { a.outputs.Add(1) }

// Outputs counts the calls of NoteOutput.
func (a *Attempt[R]) Outputs() uint64 { return a.outputs.Load() }

// Kind changes only by Table.Detach.
func (a *Attempt[R]) Kind() Kind { return Kind(a.kind.Load()) }

// BeganAs is the kind that Start was called with.
func (a *Attempt[R]) BeganAs() Kind { return a.beganAs }

// Cancel ends the attempt's context. It reports false if the attempt has already ended.
func (a *Attempt[R]) Cancel(cause error) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.ended && a.cause == nil {
		a.cause = cause
		a.canceled = time.Now()
		a.cancel(cause)
	}
	return !a.ended
}

// End releases the attempt's context. Cancel has no effect afterward.
func (a *Attempt[R]) End() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ended = true
	a.cancel(nil)
}

// Cause returns the first error that Cancel was called with, or nil.
func (a *Attempt[R]) Cause() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.cause
}

// Active reports whether the attempt has neither ended nor been canceled.
func (a *Attempt[R]) Active() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return !a.ended && a.cause == nil
}

// CanceledBefore reports whether Cancel was called before t.
func (a *Attempt[R]) CanceledBefore(t time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.cause != nil && a.canceled.Before(t)
}

// BeginWait records since when the attempt waits for its server.
func (a *Attempt[R]) BeginWait(since time.Time) { a.waitingSince.Store(since.UnixNano()) }

// EndWait records that the server has sent something.
func (a *Attempt[R]) EndWait() { a.waitingSince.Store(0) }

// WaitingSince identifies the current wait, and is 0 if there is none.
func (a *Attempt[R]) WaitingSince() int64 { return a.waitingSince.Load() }

// Waited reports whether the attempt is waiting for its server, and has been for at least d.
func (a *Attempt[R]) Waited(now time.Time, d time.Duration) bool {
	since := a.waitingSince.Load()
	return since != 0 && now.UnixNano()-since >= int64(d)
}

// Count is the number of attempts at a server.
type Count struct {
	Leased   int
	Balanced int
	Unleased int
	// Slots counts the balanced attempts that have Slot.
	Slots int
}

// Load is the number of attempts that use the server's capacity.
func (c Count) Load() int { return c.Leased + c.Slots }

func (c *Count) add(kind Kind, slot bool, n int) {
	switch kind {
	case Leased:
		c.Leased += n
	case Unleased:
		c.Unleased += n
	case Balanced:
		c.Balanced += n
		if slot {
			c.Slots += n
		}
	}
}

// Table holds the running attempts by server. The zero value is empty. No method but Wait blocks.
type Table[R any] struct {
	// mu guards the fields below.
	mu      sync.Mutex
	servers map[Server]*running[R]
	// shrunk is closed when a count falls. It is nil unless Wait is running.
	shrunk chan struct{}
}

type running[R any] struct {
	attempts map[*Attempt[R]]struct{}
	Count
}

// Add registers a started attempt.
func (t *Table[R]) Add(a *Attempt[R]) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.servers[a.Server]
	if r == nil {
		if t.servers == nil {
			t.servers = map[Server]*running[R]{}
		}
		r = &running[R]{attempts: map[*Attempt[R]]struct{}{}}
		t.servers[a.Server] = r
	}
	r.attempts[a] = struct{}{}
	r.add(a.Kind(), a.Slot, 1)
}

// Remove unregisters an attempt, if it is registered.
func (t *Table[R]) Remove(a *Attempt[R]) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.uncount(a); r != nil {
		delete(r.attempts, a)
	}
}

// Detach makes a registered attempt Unleased.
func (t *Table[R]) Detach(a *Attempt[R]) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.uncount(a); r != nil {
		a.kind.Store(uint32(Unleased))
		r.Unleased++
	}
}

// uncount needs mu. It returns nil if the attempt is not registered.
func (t *Table[R]) uncount(a *Attempt[R]) *running[R] {
	r := t.servers[a.Server]
	if r == nil {
		return nil
	}
	if _, ok := r.attempts[a]; !ok {
		return nil
	}
	r.add(a.Kind(), a.Slot, -1)
	if t.shrunk != nil {
		close(t.shrunk)
		t.shrunk = nil
	}
	return r
}

// Servers returns those that have attempts, and forgets the others.
func (t *Table[R]) Servers() []Server {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.servers, func(_ Server, r *running[R]) bool { return len(r.attempts) == 0 })
	return slices.Collect(maps.Keys(t.servers))
}

// At returns the attempts at a server.
func (t *Table[R]) At(s Server) []*Attempt[R] {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.servers[s]; r != nil {
		return slices.AppendSeq(make([]*Attempt[R], 0, len(r.attempts)), maps.Keys(r.attempts))
	}
	return nil
}

// Count counts the attempts at a server.
func (t *Table[R]) Count(s Server) Count {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.servers[s]; r != nil {
		return r.Count
	}
	return Count{}
}

// Wait returns when done accepts a server's count, which it is asked whenever attempts end.
func (t *Table[R]) Wait(ctx context.Context, s Server, done func(Count) bool) error {
	for {
		t.mu.Lock()
		if t.shrunk == nil {
			t.shrunk = make(chan struct{})
		}
		shrunk := t.shrunk
		t.mu.Unlock()
		if done(t.Count(s)) {
			return nil
		}
		select {
		case <-shrunk:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
