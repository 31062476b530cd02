// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// toldOf begins to lead in term 5 and sends entry 7, of which nobody knows that it is
// committed. What the follower is told of commits is sent to the returned channel.
func toldOf(t *testing.T) (*Transport, *fakeRaft, *pipeline, <-chan uint64) {
	t.Helper()
	m, commits := newMesh(), make(chan uint64, 16)
	a, r := m.add(t, "n1", func(o *Options) { o.Heartbeat = time.Hour }), &fakeRaft{state: raft.Leader, term: 5}
	r.bind(a)
	answer(t, m.add(t, "n2", nil), func(rpc raft.RPC) {
		if r, ok := rpc.Command.(*raft.AppendEntriesRequest); ok {
			commits <- r.LeaderCommitIndex
		}
		accept(rpc)
	})
	l, _ := openPipeline(t, a).(*pipeline)
	if _, err := l.AppendEntries(appendOf("n1", 5, 6, 1), &raft.AppendEntriesResponse{}); err != nil {
		t.Fatal(err)
	}
	return a, r, l, commits
}

func (l *pipeline) lastTold() told {
	l.send.Lock()
	defer l.send.Unlock()
	return l.told
}

func next(t *testing.T, commits <-chan uint64, want uint64) {
	t.Helper()
	select {
	case got := <-commits:
		if got != want {
			t.Fatalf("the follower was told that %d is committed, want %d", got, want)
		}
	case <-time.After(long):
		t.Fatalf("the follower was not told that %d is committed", want)
	}
}

// Raft would tell after its CommitTimeout. What the follower has not been sent is not said to
// be committed: it may have another entry there.
func TestCommitted(t *testing.T) {
	a, _, l, commits := toldOf(t)
	next(t, commits, 6)
	a.Committed(9, AtOnce)
	next(t, commits, 7)
	a.Committed(8, AtOnce) // less than before
	before := l.lastTold()
	if err := l.tellCommit(9); err != nil {
		t.Fatal(err)
	}
	if now := l.lastTold(); now != before || now.commit != 7 {
		t.Errorf("it was told again: %+v, before %+v", now, before)
	}
}

// In a later term entry 7 may be another one.
func TestCommitted_NotInALaterTerm(t *testing.T) {
	for name, change := range map[string]func(*fakeRaft){
		"it follows":            func(r *fakeRaft) { r.state = raft.Follower },
		"it leads another term": func(r *fakeRaft) { r.term = 6 },
	} {
		_, r, l, commits := toldOf(t)
		next(t, commits, 6)
		r.mu.Lock()
		change(r) // and nobody has told the transport yet
		r.mu.Unlock()
		if err := l.tellCommit(7); err != nil {
			t.Fatal(err)
		}
		if now := l.lastTold(); now.commit != 6 {
			t.Errorf("%s: the follower was told that %d is committed", name, now.commit)
		}
	}
}

// What nobody waits for is told with the next append, unless a follower does wait for it.
func TestCommitted_InPassing(t *testing.T) {
	for name, wanted := range map[string]func(a *Transport, commit func()){
		"wanted after": func(a *Transport, commit func()) {
			commit()
			a.Wanted(7)
		},
		"and before": func(a *Transport, commit func()) {
			a.Wanted(7)
			commit()
		},
	} {
		t.Run(name, func(t *testing.T) {
			a, _, l, commits := toldOf(t)
			next(t, commits, 6)
			a.stored(7)
			<-l.Consumer()
			wanted(a, func() {
				a.Committed(7, InPassing)
				if before := l.lastTold(); before.commit == 6 {
					return
				}
				if name == "wanted after" {
					t.Error("it was told although nobody waits")
				}
			})
			next(t, commits, 7)
		})
	}
}

// Raft's calls are kept while there is nothing but that to tell, and from when a command that
// came alone was sent.
func TestCommitted_KeepsCalls(t *testing.T) {
	a, _, l, commits := toldOf(t)
	next(t, commits, 6)
	<-l.Consumer()
	a.stored(7)
	a.Committed(7, InPassing)
	call := func(r *raft.AppendEntriesRequest) <-chan error {
		done := make(chan error, 1)
		go func() {
			_, err := l.AppendEntries(r, &raft.AppendEntriesResponse{})
			done <- err
		}()
		return done
	}
	r := appendOf("n1", 5, 7, 0)
	first := call(r)
	wait.Until(t, long, func() error {
		if l.call.TryLock() {
			l.call.Unlock()
			return errors.New("no call is here")
		}
		return nil
	})
	if len(commits) > 0 || len(first) > 0 {
		t.Error("it was told, or the call returned, although nobody waits")
	}
	a.logEnd.change(func() { a.logEnd.at = a.opts.Clock.Now().Add(-2 * a.opts.Quiet) })
	a.stored(8)
	if err := returns(t, "the first call", func() error { return <-first }); err != nil {
		t.Fatal(err)
	}
	second := call(appendOf("n1", 5, 7, 1))
	next(t, commits, 7)
	a.Committed(8, Soon) // Raft would tell, if it had its call back
	next(t, commits, 8)
	a.stored(9)
	if err := returns(t, "the second call", func() error { return <-second }); err != nil {
		t.Fatal(err)
	}
}
