// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"context"
	"errors"
	"math"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/storage/logstore"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// fakeFollower is a follower that tests change; it counts how often it was looked at.
type fakeFollower struct {
	mu     sync.Mutex
	leader raft.ServerID
	last   time.Time
	looks  int
}

func (f *fakeFollower) LeaderWithID() (raft.ServerAddress, raft.ServerID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.looks++
	return raft.ServerAddress(f.leader), f.leader
}

func (f *fakeFollower) LastContact() time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.last
}

func (f *fakeFollower) set(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

// TestAwaitTimeout: a request waits for a node whose leader is silent, until it has
// given the leader up or has heard of it.
func TestAwaitTimeout(t *testing.T) {
	const heartbeat = time.Hour
	for name, end := range map[string]func(*fakeFollower, context.CancelFunc){
		"it gives its leader up": func(f *fakeFollower, _ context.CancelFunc) { f.set(func() { f.leader = "" }) },
		"its leader is there":    func(f *fakeFollower, _ context.CancelFunc) { f.set(func() { f.last = time.Now() }) },
		"the candidate is gone":  func(_ *fakeFollower, cancel context.CancelFunc) { cancel() },
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeFollower{leader: "n1", last: time.Now().Add(-heartbeat * 3 / 4)}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			done := make(chan struct{})
			go func() {
				defer close(done)
				awaitTimeout(ctx, f, heartbeat)
			}()
			wait.Until(t, 10*time.Second, func() error {
				select {
				case <-done:
					t.Fatal("it did not wait")
				default:
				}
				f.mu.Lock()
				defer f.mu.Unlock()
				if f.looks < 3 {
					return errors.New("it does not look")
				}
				return nil
			})
			end(f, cancel)
			<-done
		})
	}
	t.Run("at most half a timeout", func(*testing.T) {
		awaitTimeout(t.Context(), &fakeFollower{leader: "n1", last: time.Now().Add(-time.Minute)}, 20*time.Millisecond)
	})
	t.Run("not for a lively leader", func(t *testing.T) {
		f := &fakeFollower{leader: "n1", last: time.Now()}
		awaitTimeout(t.Context(), f, heartbeat)
		if f.looks != 0 {
			t.Error("it waited")
		}
	})
}

// TestIsBehind compares logs as Raft does.
func TestIsBehind(t *testing.T) {
	dir := t.TempDir()
	logs, err := logstore.Open(logstore.Options{Path: filepath.Join(dir, "raft.db")})
	if err != nil {
		t.Fatal(err)
	}
	machine, err := fsm.Open(fsm.Options{Path: filepath.Join(dir, "state.db")})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := errors.Join(machine.Close(), logs.Close()); err != nil {
			t.Error(err)
		}
	}()
	n := &Node{logs: logs, machine: machine}
	if n.isBehind(0, 0) || !n.isBehind(1, 1) {
		t.Error("an empty log")
	}
	if err := logs.StoreLogs([]*raft.Log{{Index: 1, Term: 1}, {Index: 2, Term: 1}, {Index: 3, Term: 2}}); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		term, index uint64
		want        bool
	}{{2, 4, true}, {3, 1, true}, {2, 3, false}, {2, 2, false}, {1, 9, false}} {
		if got := n.isBehind(c.term, c.index); got != c.want {
			t.Errorf("behind a log that ends with entry %d of term %d: %v", c.index, c.term, got)
		}
	}
}

// fakeCandidate stands for election until it was looked at some times.
type fakeCandidate struct {
	term uint64
	left int
}

func (c *fakeCandidate) CurrentTerm() uint64 { return c.term }

func (c *fakeCandidate) State() raft.RaftState {
	if c.left == 0 {
		return raft.Follower
	}
	c.left--
	return raft.Candidate
}

// TestAwaitElection: of two candidates that ask each other, one waits.
func TestAwaitElection(t *testing.T) {
	for _, c := range []struct {
		name  string
		term  uint64
		first bool
		left  int
	}{
		{"this one goes first", 6, true, 0},
		{"the other one does", 6, false, 4},
		{"this one has voted for itself", 7, false, 0},
	} {
		f := &fakeCandidate{term: c.term, left: 5}
		awaitElection(t.Context(), f, 7, func() bool { return c.first }, time.Hour)
		if f.left != c.left {
			t.Errorf("%s: it would have looked %d times more, not %d", c.name, f.left, c.left)
		}
	}
	f := &fakeCandidate{left: math.MaxInt}
	always := func() bool { return true }
	awaitElection(t.Context(), f, 7, always, 5*time.Millisecond)
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	awaitElection(gone, f, 7, always, time.Hour)
}

// TestPreVotes: who was refused does not keep the one who did so waiting. One whose request is
// under way, or was granted, does.
func TestPreVotes(t *testing.T) {
	var v preVotes
	ask := func(granted bool, err error, during func()) {
		t.Helper()
		var answer raft.RequestPreVoteResponse
		got := v.ask("n2", &raft.RequestPreVoteRequest{}, &answer, func() error {
			if !v.hopes("n2") || v.hopes("n3") {
				t.Error("a request is under way to n2 alone")
			}
			during()
			answer.Granted = granted
			return err
		})
		if !errors.Is(got, err) {
			t.Error(got)
		}
	}
	nothing := func() {}
	ask(true, nil, nothing)
	if !v.hopes("n2") {
		t.Error("n2 has granted it")
	}
	ask(false, nil, nothing)
	if v.hopes("n2") {
		t.Error("n2 has refused")
	}
	ask(false, errors.New("lost"), nothing)
	if v.hopes("n2") {
		t.Error("n2 has not answered")
	}
	ask(false, nil, func() { ask(true, nil, nothing) })
	if !v.hopes("n2") {
		t.Error("a late answer ends the next campaign")
	}
}
