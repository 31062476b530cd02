// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"context"
	"fmt"
	"sort"
	"sync"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state"
)

const (
	// maxFeedBatch bounds one answer of Feed.Next.
	maxFeedBatch = 1024
	// maxGroupEvents bounds what is kept for watchers of groups.
	maxGroupEvents = 4096
)

// ring keeps the newest events for watchers, within bounds. It never waits for
// a reader: one that falls behind is told so.
type ring struct {
	maxEvents int
	maxBytes  int
	added     broadcast
	// groups has the changes of groups and instances once more, nil in that ring itself. Its
	// readers are many, and sessions change all the time: that neither wakes them nor
	// drops what they have not read.
	groups *ring

	// mu guards the fields below.
	mu sync.Mutex
	// events are those after floor, up to newest, in order of revision.
	events backlog
	floor  uint64
	newest uint64
	// generation grows when the state is replaced: readers of an older one have
	// missed something whatever their revision.
	generation uint64
	closed     bool
}

func newRing(maxEvents, maxBytes int) *ring {
	return &ring{
		maxEvents: maxEvents,
		maxBytes:  maxBytes,
		groups:    &ring{maxEvents: min(maxEvents, maxGroupEvents), maxBytes: maxBytes},
	}
}

// add appends events, whose revisions follow those before.
func (r *ring) add(events []state.Event) {
	if len(events) == 0 {
		return
	}
	newest := events[len(events)-1].Revision
	var groups []state.Event
	for i := range events {
		if events[i].Group != nil || events[i].Instance != nil {
			groups = append(groups, events[i])
		}
	}
	r.keep(events, newest)
	r.groups.keep(groups, newest)
}

// keep appends what there is for the readers of this ring up to a revision.
func (r *ring) keep(events []state.Event, newest uint64) {
	r.mu.Lock()
	for i := range events {
		if want := r.floor + uint64(r.events.n) + 1; r.groups != nil && events[i].Revision != want {
			panic(fmt.Sprintf("fsm: event of revision %d follows revision %d", events[i].Revision, want-1))
		}
		if r.events.n == r.maxEvents {
			r.floor = r.events.drop()
		}
		r.events.push(&events[i])
		for r.events.bytes > r.maxBytes {
			r.floor = r.events.drop()
		}
	}
	r.newest = newest
	r.mu.Unlock()
	if len(events) > 0 {
		r.added.wake()
	}
}

// reset forgets all events; the next one follows revision.
func (r *ring) reset(revision uint64) {
	r.mu.Lock()
	r.events = backlog{}
	r.floor = revision
	r.newest = revision
	r.generation++
	r.mu.Unlock()
	r.added.wake()
	if r.groups != nil {
		r.groups.reset(revision)
	}
}

func (r *ring) close() {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.added.wake()
	if r.groups != nil {
		r.groups.close()
	}
}

// Feed reads the changes of the state in order of revision.
type Feed struct {
	ring       *ring
	generation uint64
	// done is closed by Close.
	done  chan struct{}
	close sync.Once
	// mu guards after: the revision up to which events were given out.
	mu    sync.Mutex
	after uint64
}

// Subscribe returns a Feed of the changes after a revision. If not all of them
// are kept it returns a *hastate.CompactedError: list afresh, and subscribe
// after the revision of the list. A revision that this node has not reached yet
// is waited for.
func (m *Machine) Subscribe(after uint64) (*Feed, error) { return m.ring.subscribe(after) }

// SubscribeGroups is Subscribe for the changes of groups and instances alone. They are kept for
// longer than others, and the reader sleeps while sessions change.
func (m *Machine) SubscribeGroups(after uint64) (*Feed, error) { return m.ring.groups.subscribe(after) }

func (r *ring) subscribe(after uint64) (*Feed, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return nil, fmt.Errorf("subscribe: %w", hastate.ErrClosed)
	}
	if after < r.floor {
		return nil, r.compacted()
	}
	return &Feed{ring: r, generation: r.generation, after: after, done: make(chan struct{})}, nil
}

// compacted names what is kept: a Feed can begin after Oldest. mu is held.
func (r *ring) compacted() error {
	return &hastate.CompactedError{Oldest: r.floor, Newest: r.newest}
}

// Next waits for changes and returns the next ones in order, without a gap. It
// returns a *hastate.CompactedError if the reader was too slow and missed some,
// or if the state was replaced by a snapshot.
func (f *Feed) Next(ctx context.Context) ([]Event, error) {
	for {
		added := f.ring.added.wait()
		events, err := f.take()
		if err != nil || len(events) > 0 {
			return events, err
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("wait for changes: %w", context.Cause(ctx))
		case <-f.done:
			return nil, fmt.Errorf("wait for changes: %w", hastate.ErrClosed)
		case <-added:
		}
	}
}

func (f *Feed) take() ([]Event, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := f.ring
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.closed:
		return nil, fmt.Errorf("wait for changes: %w", hastate.ErrClosed)
	case f.generation != r.generation || f.after < r.floor:
		return nil, r.compacted()
	}
	at := r.position(f.after)
	if at == r.events.n {
		return nil, nil
	}
	events := make([]Event, min(maxFeedBatch, r.events.n-at))
	for i := range events {
		events[i] = r.events.at(at + i).Event
	}
	f.after = events[len(events)-1].Revision
	return events, nil
}

// position is that of the first event after a revision. mu is held.
func (r *ring) position(after uint64) int {
	return sort.Search(r.events.n, func(i int) bool { return r.events.at(i).Revision > after })
}

// Reached is the revision up to which Next has returned all changes that it is to return.
func (f *Feed) Reached() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := f.ring
	r.mu.Lock()
	defer r.mu.Unlock()
	if f.generation == r.generation && f.after >= r.floor && r.position(f.after) == r.events.n {
		f.after = max(f.after, r.newest)
	}
	return f.after
}

// Close ends a Next that is waiting.
func (f *Feed) Close() { f.close.Do(func() { close(f.done) }) }
