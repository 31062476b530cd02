// SPDX-License-Identifier: Apache-2.0

package member

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// TestTransfer_TriesAgain: a handover that fails once, as to a node that was started a moment ago,
// is no reason to keep leadership for the rest of the term.
func TestTransfer_TriesAgain(t *testing.T) {
	for name, c := range map[string]struct{ newest, to, story, leader string }{
		"to a node that is named":  {"n2", "n2", "transfer n2, transfer n2", "n2"},
		"to whoever can take over": {"n2", "", "transfer n2, transfer n3", "n3"},
		"to the other one":         {"n3", "", "transfer n3, transfer n2", "n2"},
	} {
		w := newWorld("n1", "n2", "n3")
		w.seen[raft.ServerID(c.newest)] = Seen{Applied: w.commit + 1}
		m := newMembership(t, w)
		m.cfg.Heartbeat = 20 * time.Millisecond
		w.transfer = func(raft.ServerID) error {
			w.transfer = nil
			return errors.New("connection refused")
		}
		begun := time.Now()
		to, err := m.Transfer(t.Context(), c.to)
		if err != nil || to != c.leader || w.story() != c.story {
			t.Errorf("%s: leadership is at %q, %v; did %q", name, to, err, w.story())
		}
		if rest := time.Since(begun); rest < handoverRest*m.cfg.Heartbeat {
			t.Errorf("%s: tried again after %v", name, rest)
		}
	}
}

// TestTransfer_ToANodeThatComesBack: a node that was just started has not answered its leader yet.
func TestTransfer_ToANodeThatComesBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld("n1", "n2", "n3")
		m := newMembership(t, w)
		m.cfg.Heartbeat = 5 * time.Second
		w.silence("n2")
		back := time.AfterFunc(20*time.Millisecond, func() { w.locked(func() { w.answered["n2"] = w.clock.Now() }) })
		defer back.Stop()
		m.lookedTerm, m.lookedAt = w.term, time.Now().Add(-time.Hour) // the term is not new
		if to, err := m.Transfer(t.Context(), "n2"); err != nil || to != "n2" {
			t.Errorf("%s, %v", to, err)
		}
	})
}

// TestTransfer_HasALimit: whatever callers do, a cluster in which no handover succeeds is not
// disturbed by one after the other.
func TestTransfer_HasALimit(t *testing.T) {
	w := newWorld("n1", "n2", "n3")
	m := newMembership(t, w)
	m.cfg.Heartbeat = time.Millisecond
	w.transfer = func(raft.ServerID) error { return errors.New("leadership transfer timeout") }
	_, err := m.Transfer(t.Context(), "n2")
	wantIs(t, err, hastate.ErrPrecondition)
	if got := w.story(); got != "transfer n2, transfer n2, transfer n2" {
		t.Fatalf("did %q", got)
	}
	// The next term begins with what the last has left.
	w.locked(func() { w.term, w.barrier, w.did = 4, 4, nil })
	m.cfg.Heartbeat = time.Minute
	m.note(errors.New("leadership transfer timeout"))
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	_, err = m.Transfer(ctx, "n2")
	wantIs(t, err, hastate.ErrPrecondition)
	if w.story() != "" || !strings.Contains(err.Error(), "try again in") {
		t.Fatalf("did %q: %v", w.story(), err)
	}
	// Another call may have waited for its turn while the last one failed.
	wantIs(t, m.hand(ctx, w.conf.Servers[1]), hastate.ErrPrecondition)
	if w.story() != "" {
		t.Fatalf("did %q", w.story())
	}
}

// TestTransfer_OnlyToWhoCanLead: raft is not asked, and takes writes, while the next leader is not
// ready.
func TestTransfer_OnlyToWhoCanLead(t *testing.T) {
	w := newWorld("n1", "n2", "n3")
	m := newMembership(t, w)
	w.unfit = map[raft.ServerID]error{"n2": errors.New("it has not caught up with the log")}
	_, err := m.Transfer(t.Context(), "n2")
	wantIs(t, err, hastate.ErrPrecondition)
	if w.story() != "" || !strings.Contains(err.Error(), "n2 is not ready to lead: it has not caught up") {
		t.Fatalf("did %q: %v", w.story(), err)
	}
	if to, err := m.Transfer(t.Context(), ""); err != nil || to != "n3" || w.story() != "transfer n3" {
		t.Fatalf("%s, %v; did %q", to, err, w.story())
	}
}

// TestTransfer_RestsAlone: while a handover waits for its next attempt the membership can be
// changed, and leadership may end by itself.
func TestTransfer_RestsAlone(t *testing.T) {
	w := newWorld("n1", "n2", "n3", "n4", "n5")
	m := newMembership(t, w)
	m.failed.count = 10
	w.transfer = func(raft.ServerID) error { return errors.New("connection refused") }
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		_, err := m.Transfer(ctx, "n2")
		ended <- err
	}()
	wait.Until(t, 10*time.Second, func() error {
		if left, _ := m.resting(); left <= 0 {
			return errors.New("it does not rest")
		}
		return nil
	})
	soon, end := context.WithTimeout(t.Context(), 10*time.Second)
	defer end()
	if err := m.Remove(soon, "n5", false); err != nil {
		t.Errorf("another change: %v", err)
	}
	w.locked(func() { w.state, w.leader = raft.Follower, "n3" })
	wantIs(t, <-ended, hastate.ErrNotLeader)
	if left, _ := m.resting(); left <= 0 {
		t.Error("it went on resting when it led no more")
	}
}

// TestTransfer_Late: what counts is who leads, not whether raft has given up waiting for it.
func TestTransfer_Late(t *testing.T) {
	w := newWorld("n1", "n2", "n3")
	w.transfer = func(to raft.ServerID) error {
		w.state, w.leader = raft.Follower, to
		return errors.New("leadership transfer timeout")
	}
	if to, err := newMembership(t, w).Transfer(t.Context(), ""); err != nil || to != "n2" {
		t.Errorf("%s, %v", to, err)
	}
}

// TestTransfer_Abandoned: nobody waits for the end of a handover any more. The next one rests all
// the same.
func TestTransfer_Abandoned(t *testing.T) {
	w := newWorld("n1", "n2", "n3")
	m := newMembership(t, w)
	ctx, cancel := context.WithCancel(t.Context())
	goOn := make(chan struct{})
	w.transfer = func(raft.ServerID) error {
		cancel()
		<-goOn
		return errors.New("leadership transfer timeout")
	}
	_, err := m.Transfer(ctx, "n2")
	close(goOn)
	wantIs(t, err, hastate.ErrOutcomeUnknown)
	if left, _ := m.resting(); left <= 0 {
		t.Error("the next handover may begin at once")
	}
}

// TestTransfer_WonByAnother: who is offered leadership may lose the election that follows.
func TestTransfer_WonByAnother(t *testing.T) {
	for _, c := range []struct{ to, winner, leader string }{
		{"n2", "n3", ""}, {"", "n3", "n3"}, {"n2", "n1", ""}, {"", "n1", ""},
	} {
		w := newWorld("n1", "n2", "n3")
		w.transfer = func(raft.ServerID) error {
			w.leader = raft.ServerID(c.winner)
			if c.winner != "n1" {
				w.state = raft.Follower
			}
			return nil
		}
		m := newMembership(t, w)
		m.cfg.Heartbeat = time.Millisecond
		got, err := m.Transfer(t.Context(), c.to)
		if got != c.leader || (err == nil) != (c.leader != "") {
			t.Errorf("to %q, won by %s: %q, %v", c.to, c.winner, got, err)
		}
	}
}
