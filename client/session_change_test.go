// SPDX-License-Identifier: Apache-2.0

package client

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// notice is what a node says of a change, or of a revision alone.
func notice(revision, of uint64) *pb.SharedWatchNotice {
	n := &pb.SharedWatchNotice{Revision: revision}
	if of > 0 {
		n.Event, n.Bytes = &pb.SessionEvent{Revision: of, Session: &pb.Session{Id: fmt.Sprint("s", of)}}, 256
	}
	return n
}

// A change says up to where everything has been told, so that another watch may
// begin there: nothing while the current sessions are being told, whatever their
// revisions.
func TestSessionWatch_SaysWhatIsComplete(t *testing.T) {
	w := newSessionWatch("g", WatchOptions{})
	w.ask()
	for _, n := range []*pb.SharedWatchNotice{
		notice(0, 5), notice(0, 3), notice(0, 4), notice(4, 0), notice(4, 0), notice(6, 6), notice(8, 8), notice(9, 0),
		notice(12, 0),
	} {
		if err := w.tell(n); err != nil {
			t.Fatal(err)
		}
	}
	changes, err := w.take(nil)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, c := range changes {
		got = append(got, fmt.Sprintf("%s@%d: %d", c.Event.GetSession().GetId(), c.Event.GetRevision(), c.Revision))
	}
	want := []string{"s5@5: 0", "s3@3: 0", "s4@4: 0", "s6@6: 6", "s8@8: 8", "@0: 12"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestSessionWatch_Window: a node that sends as much as it may fills a bounded queue, over
// any number of streams, and may go on when the function has handled it.
func TestSessionWatch_Window(t *testing.T) {
	const largest = 100 << 10
	w := newSessionWatch("g", WatchOptions{After: 1})
	var window int64 // as the node counts it
	ask := func() {
		begin, more := w.ask()
		if begin != nil {
			window = int64(begin.GetWindow())
		}
		window += int64(more.GetBytes())
	}
	ask()
	var queue []waitingChange
	for revision := uint64(2); revision < 5000; revision++ {
		if rand.IntN(100) == 0 {
			w.restart()
			window = 0
			ask()
		}
		if window > 0 {
			n := notice(revision, revision)
			n.Bytes = 256 + rand.Uint64N(largest-256)
			if err := w.tell(n); err != nil {
				t.Fatal(err)
			}
			window -= int64(n.GetBytes())
		}
		if w.waiting > watchWindow+largest {
			t.Fatalf("%d bytes wait", w.waiting)
		}
		if window > 0 && rand.IntN(20) > 0 {
			continue
		}
		queue = append(queue[:0], w.changes...)
		w.changes = nil
		for _, c := range queue {
			if w.handled(c.bytes) {
				ask()
			}
		}
		if window <= 0 {
			t.Fatalf("all is handled, and the node may not go on: window %d, open %d", window, w.open)
		}
	}
}

// TestSessionWatch_Overrun: a node that does not keep to the window is left.
func TestSessionWatch_Overrun(t *testing.T) {
	w := newSessionWatch("g", WatchOptions{After: 1})
	w.ask()
	var err error
	for i := uint64(2); err == nil && i < 2*watchWindow/256; i++ {
		err = w.tell(notice(i, i))
	}
	if !errors.Is(err, errOverrun) || len(w.changes) != watchWindow/256 {
		t.Errorf("%v after %d changes", err, len(w.changes))
	}
}

// TestSessionWatch_NeverGoesBack: a current session may be newer than where the changes begin. Who
// goes on from there, at a node that is behind, would be told of an older state after it.
func TestSessionWatch_NeverGoesBack(t *testing.T) {
	w := newSessionWatch("g", WatchOptions{})
	w.ask()
	current, changed := notice(0, 5), notice(4, 4)
	for _, n := range []*pb.SharedWatchNotice{current, {Revision: 3}, changed} {
		if err := w.tell(n); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range w.changes {
		if c.Revision != 0 {
			t.Errorf("a watch may go on after %d: %v", c.Revision, c)
		}
	}
	if err := w.tell(&pb.SharedWatchNotice{Revision: 5}); err != nil || w.after != 5 {
		t.Errorf("all is told up to %d, %v", w.after, err)
	}
}
