// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// writer is a leader of term 5 that has sent entry 7.
type writer struct {
	*Transport
	raft     *fakeRaft
	pipeline *pipeline
	// withheld: it must not act as a leader now.
	withheld atomic.Bool
	// got is what its follower is given since, which answers while it can have this lock.
	got     chan *raft.AppendEntriesRequest
	answers sync.Mutex
}

func newWriter(t *testing.T, options ...func(*Options)) *writer {
	t.Helper()
	m, w := newMesh(), &writer{
		raft: &fakeRaft{state: raft.Leader, term: 5},
		got:  make(chan *raft.AppendEntriesRequest, 16),
	}
	w.Transport = m.add(t, "n1", func(o *Options) {
		o.Heartbeat, o.Serving = time.Hour, func() bool { return !w.withheld.Load() }
		for _, set := range options {
			set(o)
		}
	})
	w.raft.bind(w.Transport)
	answer(t, m.add(t, "n2", nil), func(rpc raft.RPC) {
		if r, ok := rpc.Command.(*raft.AppendEntriesRequest); ok {
			w.got <- r
		}
		w.answers.Lock()
		defer w.answers.Unlock()
		accept(rpc)
	})
	w.pipeline, _ = openPipeline(t, w.Transport).(*pipeline)
	if _, err := w.pipeline.AppendEntries(appendOf("n1", 5, 6, 1), &raft.AppendEntriesResponse{}); err != nil {
		t.Fatal(err)
	}
	w.arrives(t, 6, 1)
	w.confirmed(t, 7)
	return w
}

// arrives waits for an append at the follower.
func (w *writer) arrives(t *testing.T, previous uint64, entries int) {
	t.Helper()
	select {
	case r := <-w.got:
		if r.PrevLogEntry != previous ||
			r.PrevLogTerm == 0 ||
			len(r.Entries) != entries ||
			r.Term != 5 ||
			len(r.ID) == 0 {
			t.Fatalf("the follower was given %+v, want %d entries after %d", r, entries, previous)
		}
	case <-time.After(long):
		t.Fatalf("no append of %d entries after %d", entries, previous)
	}
}

// confirmed waits until Raft is told that the follower has an entry.
func (w *writer) confirmed(t *testing.T, newest uint64) {
	t.Helper()
	select {
	case f := <-w.pipeline.Consumer():
		e := f.Request().Entries
		if !f.Response().Success || len(e) == 0 || e[len(e)-1].Index != newest {
			t.Fatalf("Raft was told of %+v, want entry %d", f.Request(), newest)
		}
	case <-time.After(long):
		t.Fatalf("Raft was not told that the follower has entry %d", newest)
	}
}

// The follower has an entry before Raft asks for it to be sent, and gets it once. Raft hears of
// that when this node has it, too.
func TestStoring(t *testing.T) {
	w := newWriter(t)
	ask := func(entries int) {
		r := appendOf("n1", 5, 7, entries)
		r.LeaderCommitIndex = 6
		if _, err := w.pipeline.AppendEntries(r, &raft.AppendEntriesResponse{}); err != nil {
			t.Fatal(err)
		}
	}
	w.answers.Lock()
	answers := sync.OnceFunc(w.answers.Unlock)
	defer answers()
	stored := w.Storing(appendOf("n1", 5, 7, 2).Entries)
	w.arrives(t, 7, 2)
	before := w.pipeline.lastTold()
	ask(2)
	if now := w.pipeline.lastTold(); now != before {
		t.Errorf("it was told again: %+v, before %+v", now, before)
	}
	answers()
	select {
	case f := <-w.pipeline.Consumer():
		t.Fatalf("Raft was told of %+v, which it does not have itself", f.Request())
	case <-time.After(50 * time.Millisecond): // it would come at once
	}
	stored()
	w.confirmed(t, 9)
	w.KeepNothing(time.Hour) // or the next call waits for news
	ask(3)                   // only the last is new
	w.arrives(t, 9, 1)
	w.confirmed(t, 10)
}

// What may not be the leader's log, or does not follow what the peer has, stays here, and the
// pipeline goes on.
func TestStoring_Withheld(t *testing.T) {
	next := appendOf("n1", 5, 7, 1).Entries
	for name, tc := range map[string]struct {
		entries []*raft.Log
		change  func(*writer)
	}{
		"it follows":                      {next, func(w *writer) { w.raft.state = raft.Follower }},
		"it leads another term":           {next, func(w *writer) { w.raft.term = 6 }},
		"the pipeline is of another term": {appendOf("n1", 6, 7, 1).Entries, func(w *writer) { w.raft.term = 6 }},
		"it must not lead now":            {next, func(w *writer) { w.withheld.Store(true) }},
		"a gap before":                    {appendOf("n1", 5, 8, 1).Entries, func(*writer) {}},
		"an entry that is there":          {appendOf("n1", 5, 6, 1).Entries, func(*writer) {}},
		"a gap within":                    {slices.Concat(next, appendOf("n1", 5, 9, 1).Entries), func(*writer) {}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWriter(t)
			w.raft.mu.Lock()
			tc.change(w) // and nobody has told the transport yet
			w.raft.mu.Unlock()
			l := w.pipeline
			l.send.Lock()
			err := l.sendEarly(early{entries: tc.entries})
			now := l.told.last
			l.send.Unlock()
			if err != nil || now != 7 || l.ctx.Err() != nil {
				t.Errorf("%v; the follower was sent entries up to %d; the pipeline: %v", err, now, l.ctx.Err())
			}
		})
	}
}
