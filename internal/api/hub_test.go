// SPDX-License-Identifier: Apache-2.0

package api

import (
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func hubsOf(state State, keep int) *hubs {
	return &hubs{
		state:     state,
		keep:      keep,
		keepBytes: keptBytes,
		encode:    func(e *pb.SessionEvent) (rpc.SharedMessage, error) { return rpc.EncodeOnce(e) },
	}
}

// follow reads a subscription until it has seen a revision.
func follow(t *testing.T, s *subscription, to uint64, pause func()) []uint64 {
	t.Helper()
	var got []uint64
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for s.seen < to {
		notices, err := s.next(t.Context(), tick.C)
		if err != nil {
			t.Errorf("after %d: %v", s.seen, err)
			return got
		}
		for _, n := range notices {
			got = append(got, n.event.GetRevision())
		}
		pause()
	}
	return got
}

// TestHub_EachReaderGetsItsOwn: whenever they begin, and however slow they are, readers
// get the changes of their prefix, in order, once, and no others.
func TestHub_EachReaderGetsItsOwn(t *testing.T) {
	const changes, readers = 400, 24
	state := newFakeState()
	x := hubsOf(state, 3)
	x.keepBytes = 9 * minEventCost
	var mu sync.Mutex
	var ids []string // by revision
	put := func() {
		mu.Lock()
		defer mu.Unlock()
		id := strings.Repeat("a", rand.IntN(3)) + strings.Repeat("b", rand.IntN(3)) + "c"
		ids = append(ids, id)
		state.putSession(&pb.Session{Group: "g", Id: id})
	}
	for range 20 {
		put()
	}
	var all sync.WaitGroup
	for i := range readers {
		all.Go(func() {
			prefix := []string{"", "a", "aa", "ab", "b", "aabbc", "x"}[i%7]
			mu.Lock()
			after := uint64(rand.IntN(len(ids) + 1))
			mu.Unlock()
			s, err := x.subscribe("g", prefix, after, nil)
			if err != nil {
				t.Error(err)
				return
			}
			defer s.close()
			got := follow(t, s, changes, func() {
				if i%3 == 0 {
					put() // it is slower than the changes
				}
			})
			mu.Lock()
			defer mu.Unlock()
			var want []uint64
			for r, id := range ids {
				if revision := uint64(r + 1); revision > after && revision <= s.seen && strings.HasPrefix(id, prefix) {
					want = append(want, revision)
				}
			}
			if !slices.Equal(got, want) {
				t.Errorf("reader %d of %q after %d, to %d:\ngot  %v\nwant %v", i, prefix, after, s.seen, got, want)
			}
		})
	}
	for range changes {
		put()
	}
	all.Wait()
	if x.now != nil {
		t.Error("the hub lives on without a reader")
	}
}

// TestHub_MissedChangesEndItsReaders: they would not know of what they missed. Who comes
// after them gets a new hub.
func TestHub_MissedChangesEndItsReaders(t *testing.T) {
	state := newFakeState()
	x := hubsOf(state, 3)
	old, err := x.subscribe("g", "", 0, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer old.close()
	state.replace(&pb.Group{Name: "g"})
	_, err = old.next(t.Context(), nil)
	wantIs(t, err, hastate.ErrCompacted)
	fresh, err := x.subscribe("g", "", state.Revision(), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer fresh.close()
	state.putSession(&pb.Session{Group: "g", Id: "s"})
	if got, err := fresh.next(t.Context(), nil); err != nil || len(got) != 1 {
		t.Fatal(got, err)
	}
}

// TestHub_OneMessageForAll: who is told of the same change sends the same bytes.
func TestHub_OneMessageForAll(t *testing.T) {
	state := newFakeState()
	x := hubsOf(state, 3)
	encodings := 0
	x.encode = func(e *pb.SessionEvent) (rpc.SharedMessage, error) {
		encodings++
		return rpc.EncodeOnce(e)
	}
	for i := range 10 {
		s, err := x.subscribe("g", []string{"", "s"}[i%2], 0, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer s.close()
		defer func() {
			got, err := s.next(t.Context(), nil)
			if err != nil || len(got) != 1 {
				t.Fatal(got, err)
			}
			if m, err := got[0].encode(); err != nil || len(m) == 0 || encodings != 1 {
				t.Fatal(m, err, encodings)
			}
		}()
	}
	state.putSession(&pb.Session{Group: "g", Id: "s"})
}

// TestBeats: a heartbeat is made once for all who may share it, and not kept for long.
func TestBeats(t *testing.T) {
	b := beats{fresh: time.Hour, kept: map[beatName]beat{}}
	made := 0
	get := func(groups string, seen uint64) {
		t.Helper()
		_, err := b.get(beatName{groups: groups, seen: seen}, func() (rpc.SharedMessage, error) {
			made++
			return rpc.SharedMessage("x"), nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for range 3 {
		get("a", 1)
		get("b", 1)
		get("a", 2)
	}
	if made != 3 {
		t.Fatalf("made %d times", made)
	}
	b.fresh = 0
	get("a", 1)
	get("a", 1)
	if made != 5 {
		t.Fatalf("made %d times when none is fresh", made)
	}
	for i := range uint64(2 * maxBeats) {
		get("c", i)
	}
	if len(b.kept) > maxBeats {
		t.Fatalf("%d are kept", len(b.kept))
	}
}

// TestHub_AnEarHearsOfItsTopics, once for any number of changes, and until it has left them.
func TestHub_AnEarHearsOfItsTopics(t *testing.T) {
	state := newFakeState()
	x, by := hubsOf(state, 3), newEar()
	s, err := x.subscribe("g", "s", 0, by)
	if err != nil {
		t.Fatal(err)
	}
	other, err := x.subscribe("g", "x", 0, by)
	if err != nil {
		t.Fatal(err)
	}
	defer other.close()
	state.putSession(&pb.Session{Group: "g", Id: "s"})
	state.putSession(&pb.Session{Group: "g", Id: "s"})
	<-by.wake
	if topics := by.take(); len(topics) != 1 {
		t.Errorf("heard of %v", topics)
	}
	s.close()
	if len(s.topic.ears) != 0 {
		t.Error("the ear of a reader that has gone is told on")
	}
	state.replace(&pb.Group{Name: "g"})
	<-by.wake // also that there is a gap
}

// TestHub_KeepsSoManyBytes, however many topics there are; a reader that has not read what is
// gone still gets it.
func TestHub_KeepsSoManyBytes(t *testing.T) {
	const topics, changes, size = 20, 10, 10 << 10
	state := newFakeState()
	x := hubsOf(state, keptNotices)
	x.keepBytes = 5 * size
	var readers []*subscription
	for i := range topics {
		s, err := x.subscribe("g", string(rune('a'+i)), 0, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer s.close()
		readers = append(readers, s)
	}
	for i := range topics * changes {
		state.putSession(&pb.Session{Group: "g", Id: string(rune('a' + i%topics)), Value: make([]byte, size)})
	}
	for i, s := range readers {
		if got := follow(t, s, topics*changes, func() {}); len(got) != changes {
			t.Errorf("reader %d was told of %v", i, got)
		}
	}
	x.now.trim(x.keepBytes) // the hub may be about to
	kept := 0
	for _, s := range readers {
		kept += len(s.topic.notices)
	}
	if kept == 0 || kept > 5 {
		t.Errorf("%d changes are kept", kept)
	}
}
