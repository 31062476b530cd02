// SPDX-License-Identifier: Apache-2.0

package api

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// busy is a group whose sessions change all the time, at a node that keeps next to no changes.
type busy struct {
	*rig
	sessions int
}

func newBusy(t *testing.T, sessions int) *busy {
	t.Helper()
	r := newRig(t, "n1")
	r.services.hubs.keep = 6
	for i := range sessions {
		r.putSession(&pb.Session{Group: "default", Id: fmt.Sprintf("s%04d", i)})
	}
	r.compact()
	return &busy{r, sessions}
}

// change makes a few changes, and has the node forget them as soon as watches could read them.
func (b *busy) change(t *testing.T) {
	t.Helper()
	for i := range 5 {
		id := fmt.Sprintf("s%04d", rand.IntN(b.sessions))
		if i == 0 {
			b.deleteSession(id)
		} else {
			b.putSession(&pb.Session{Group: "default", Id: id})
		}
	}
	wait.Until(t, 10*time.Second, func() error {
		h := b.services.hubs.now
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.at < b.Revision() {
			return errors.New("the changes were not handed out")
		}
		return nil
	})
	b.compact()
}

func (b *busy) deleteSession(id string) {
	b.fakeState.change(func(rev uint64) Event {
		delete(b.fakeState.sessions, "default/"+id)
		return Event{
			Session: &pb.SessionEvent{Revision: rev, Deleted: true, Session: &pb.Session{Group: "default", Id: id}},
		}
	})
}

// wantAll: what a watch knows are the sessions of now.
func (b *busy) wantAll(t *testing.T, known map[string]uint64) {
	t.Helper()
	want := map[string]uint64{}
	page, _ := b.Sessions(SessionQuery{Group: "default", Limit: b.sessions})
	for _, s := range page.Sessions {
		want[s.GetId()] = s.GetRevision()
	}
	if !maps.Equal(known, want) {
		t.Errorf("it knows %d sessions, not the %d that there are as they are", len(known), len(want))
	}
}

// TestSharedWatch_OfABusyGroup gets past the current sessions although the node has long forgotten
// what changed when it began to list them.
func TestSharedWatch_OfABusyGroup(t *testing.T) {
	b := newBusy(t, 450)
	w := newSharedWatch(b.services)
	defer w.close()
	r := &reader{window: 40 * minEventCost, known: map[string]uint64{}}
	if err := w.begin(&pb.SharedWatchBegin{Window: uint64(r.window), Watch: &pb.WatchSessionsRequest{}}); err != nil {
		t.Fatal(err)
	}
	quiet := 0
	for rounds := 0; quiet < 20; rounds++ {
		batch := newSharedBatch()
		if err := w.fill(t.Context(), batch); err != nil {
			t.Fatal(err)
		}
		for _, n := range batch.notices() {
			if err := r.read(n); err != nil {
				t.Fatalf("round %d: %v", rounds, err)
			}
			if n.GetEvent().GetDeleted() {
				delete(r.known, n.GetEvent().GetSession().GetId())
			}
		}
		more := 40*minEventCost - r.window
		if rounds%3 == 0 {
			more = 0 // its client is slow
		}
		r.window += more
		err := w.request(&pb.SharedWatchRequest{More: []*pb.SharedWatchMore{{Bytes: uint64(more)}}}, batch)
		if err != nil {
			t.Fatal(err)
		}
		if rounds < 60 {
			b.change(t)
			w.hear()
		} else {
			quiet++
		}
	}
	b.wantAll(t, r.known)
}

// busyStream has the group change after each page of the current sessions.
type busyStream struct {
	pb.SessionService_WatchSessionsServer
	t     *testing.T
	b     *busy
	known map[string]uint64
	last  uint64
}

func (s *busyStream) Send(m *pb.WatchSessionsResponse) error {
	if m.GetRevision() < s.last {
		s.t.Errorf("told to be complete up to %d after %d", m.GetRevision(), s.last)
	}
	s.last = m.GetRevision()
	for _, e := range m.GetEvents() {
		id := e.GetSession().GetId()
		if e.GetRevision() <= s.known[id] {
			s.t.Errorf("told of %v after revision %d", e, s.known[id])
		}
		s.known[id] = e.GetRevision()
		if e.GetDeleted() {
			delete(s.known, id)
		}
	}
	if m.GetRevision() == 0 {
		s.b.change(s.t)
	}
	return nil
}

// TestWatchSessions_OfABusyGroup: as TestSharedWatch_OfABusyGroup.
func TestWatchSessions_OfABusyGroup(t *testing.T) {
	b := newBusy(t, 450)
	r, err := b.services.readSessions(&pb.WatchSessionsRequest{}, nil, new(int))
	if err != nil {
		t.Fatal(err)
	}
	defer r.close()
	r.query.Limit = 30
	out := &busyStream{t: t, b: b, known: map[string]uint64{}}
	w := &sessionWatch{r, out}
	if err := w.list(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := w.catchUp(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.wantAll(t, out.known)
}

// TestBacklog keeps the last change of each session, in order, and does not grow with the others.
func TestBacklog(t *testing.T) {
	var l backlog
	if l.before(7) != 7 {
		t.Error("something is missing from nothing")
	}
	for rev := range uint64(10_000) {
		l.add(&pb.SessionEvent{Revision: rev + 1, Session: &pb.Session{Id: fmt.Sprint(rev % 10)}})
	}
	if len(l.queue) > 2*10+minBacklog || l.before(math.MaxUint64) > 9990 {
		t.Errorf("%d changes are kept, and none is said to be missing up to %d", len(l.queue), l.before(math.MaxUint64))
	}
	for want := uint64(9991); want <= 10_000; want++ {
		if c, ok := l.take(); !ok || c.revision != want {
			t.Fatalf("took %v, %v, want revision %d", c, ok, want)
		}
	}
	if c, ok := l.take(); ok || l.last != nil || l.queue != nil {
		t.Errorf("left: %v, %v", c, l)
	}
}

// TestSharedWatch_KeepsSoMuchForLater: watches without room keep what changes, but not all of them
// all of it.
func TestSharedWatch_KeepsSoMuchForLater(t *testing.T) {
	r := newRig(t, "n1")
	w := newSharedWatch(r.services)
	defer w.close()
	w.maxLater = 10
	for id := range uint64(3) {
		if err := w.begin(&pb.SharedWatchBegin{Id: id, Watch: &pb.WatchSessionsRequest{}}); err != nil {
			t.Fatal(err)
		}
		for i := range 4 + id {
			w.watches[id].later.add(&pb.SessionEvent{Revision: i + 1, Session: &pb.Session{Id: fmt.Sprint(i)}})
		}
	}
	b := newSharedBatch()
	w.shed(b)
	ended := b.notices()
	if len(ended) != 1 ||
		ended[0].GetIds()[0] != 2 ||
		codes.Code(ended[0].GetCode()) != codes.OutOfRange ||
		w.watches[2] != nil {
		t.Errorf("of watches that keep 4, 5 and 6 changes, where 10 are allowed, these end: %v", ended)
	}
}
