// SPDX-License-Identifier: Apache-2.0

package api

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// reader is a watch as its client sees it.
type reader struct {
	prefix string
	after  uint64
	window int64
	// reached is up to which revision it is complete.
	reached uint64
	// known are the revisions of the sessions that it was told of.
	known map[string]uint64
}

// read takes in a notice, and checks that it may come now.
func (r *reader) read(n *pb.SharedWatchNotice) error {
	if n.GetCode() != 0 {
		return fmt.Errorf("%v", n)
	}
	if n.GetRevision() < r.reached || (n.GetRevision() == r.reached && n.GetEvent() != nil && r.reached > 0) {
		return fmt.Errorf("told of revision %d after %d", n.GetRevision(), r.reached)
	}
	r.reached = n.GetRevision()
	e := n.GetEvent()
	if e == nil {
		return nil
	}
	id := e.GetSession().GetId()
	switch {
	case r.window <= 0:
		return fmt.Errorf("told of %v with a window of %d", e, r.window)
	case !strings.HasPrefix(id, r.prefix):
		return fmt.Errorf("told of %v", e)
	case e.GetRevision() <= r.known[id]:
		return fmt.Errorf("told of %v after revision %d", e, r.known[id])
	}
	r.known[id] = e.GetRevision()
	r.window -= int64(n.GetBytes())
	return nil
}

// shared begins watches on one stream: the first has the id 0.
func shared(
	t *testing.T,
	r *rig,
	readers ...*reader,
) grpc.BidiStreamingClient[pb.SharedWatchRequest, pb.SharedWatchResponse] {
	t.Helper()
	stream, err := pb.NewSessionServiceClient(r.conn).SharedWatch(timed(t))
	if err != nil {
		t.Fatal(err)
	}
	req := &pb.SharedWatchRequest{}
	for i, w := range readers {
		w.known = map[string]uint64{}
		req.Begin = append(req.Begin, &pb.SharedWatchBegin{
			Id:     uint64(i),
			Window: uint64(w.window),
			Watch:  &pb.WatchSessionsRequest{Prefix: w.prefix, AfterRevision: w.after},
		})
	}
	if err := stream.Send(req); err != nil {
		t.Fatal(err)
	}
	if resp, err := stream.Recv(); err != nil || len(resp.GetNotices()) > 0 || resp.GetHeader().GetNodeId() != "n1" {
		t.Fatalf("the first message is %v, %v", resp, err)
	}
	return stream
}

// TestSharedWatch_EachReaderGetsItsOwn: whenever they begin, and however little room they
// have, the watches of a stream get the last change of each session of their prefix, in order,
// and no others.
func TestSharedWatch_EachReaderGetsItsOwn(t *testing.T) {
	t.Parallel()
	const before, changes = 60, 600
	r := newRig(t, "n1")
	r.services.hubs.keep = 5
	put := func() {
		r.putSession(&pb.Session{
			Group: "default",
			Id:    strings.Repeat("a", rand.IntN(3)) + strings.Repeat("b", rand.IntN(3)) + "c",
		})
	}
	for range before {
		put()
	}
	var readers []*reader
	for i := range 70 {
		readers = append(readers, &reader{
			prefix: []string{"", "a", "aa", "ab", "b", "aabbc", "x"}[i%7],
			after:  uint64(max(rand.IntN(2*before)-before, 0)),
			window: 1 + rand.Int64N(5*minEventCost),
		})
	}
	stream := shared(t, r, readers...)
	var writing sync.WaitGroup
	defer writing.Wait()
	writing.Go(func() {
		for range changes {
			put()
		}
	})
	for slices.ContainsFunc(readers, func(w *reader) bool { return w.reached < before+changes }) {
		resp, err := stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		req := &pb.SharedWatchRequest{}
		for _, n := range resp.GetNotices() {
			for _, id := range n.GetIds() {
				if err := readers[id].read(n); err != nil {
					t.Fatalf("watch %d of %q after %d: %v", id, readers[id].prefix, readers[id].after, err)
				}
			}
		}
		for id, w := range readers {
			if w.window <= 0 {
				more := 1 + rand.Int64N(5*minEventCost)
				w.window += more
				req.More = append(req.More, &pb.SharedWatchMore{Id: uint64(id), Bytes: uint64(more)})
			}
		}
		if len(req.GetMore()) > 0 {
			if err := stream.Send(req); err != nil {
				t.Fatal(err)
			}
		}
	}
	for id, w := range readers {
		want := map[string]uint64{}
		page, _ := r.Sessions(SessionQuery{Group: "default", Prefix: w.prefix, Limit: 1000})
		for _, s := range page.Sessions {
			if s.GetRevision() > w.after {
				want[s.GetId()] = s.GetRevision()
			}
		}
		if !maps.Equal(w.known, want) {
			t.Errorf("watch %d of %q after %d:\ngot  %v\nwant %v", id, w.prefix, w.after, w.known, want)
		}
	}
}

// TestSharedWatch_AChangeIsSentOnce, however many watches of the stream want it; and one that
// has no room does not keep it from the others.
func TestSharedWatch_AChangeIsSentOnce(t *testing.T) {
	r := newRig(t, "n1")
	r.putSession(&pb.Session{Group: "default", Id: "s"})
	stream := shared(
		t,
		r,
		&reader{after: 1, window: 1 << 20},
		&reader{after: 1, prefix: "s", window: 1 << 20},
		&reader{after: 1},
		&reader{after: 1, prefix: "t", window: 1 << 20},
	)
	begun := 0
	for begun < 4 {
		resp, err := stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		begun += len(resp.GetNotices())
	}
	r.putSession(&pb.Session{Group: "default", Id: "s"})
	resp, err := stream.Recv()
	if err != nil {
		t.Fatal(err)
	}
	if len(resp.GetNotices()) != 1 ||
		len(resp.GetNotices()[0].GetIds()) != 2 ||
		resp.GetNotices()[0].GetEvent().GetRevision() != 2 {
		t.Errorf("got %v", resp)
	}
}

// ends reads until n watches have ended, and returns why by their ids.
func ends(
	t *testing.T,
	stream grpc.BidiStreamingClient[pb.SharedWatchRequest, pb.SharedWatchResponse],
	n int,
) map[uint64]codes.Code {
	t.Helper()
	got := map[uint64]codes.Code{}
	for len(got) < n {
		resp, err := stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		for _, n := range resp.GetNotices() {
			if n.GetCode() != 0 {
				got[n.GetIds()[0]] = codes.Code(n.GetCode())
			}
		}
	}
	return got
}

// TestSharedWatch_AWatchEndsAlone: what is wrong with one watch is told to it, and the others
// go on.
func TestSharedWatch_AWatchEndsAlone(t *testing.T) {
	r := newRig(t, "n1")
	for range 9 {
		r.putSession(&pb.Session{Group: "default", Id: "s"})
	}
	r.compact()
	stream := shared(t, r, &reader{after: 9, window: 1 << 20}, &reader{after: 1, window: 1}, &reader{after: 9})
	if got := ends(t, stream, 1); got[1] != codes.OutOfRange {
		t.Fatalf("ended: %v", got)
	}
	err := stream.Send(&pb.SharedWatchRequest{
		Begin: []*pb.SharedWatchBegin{{Id: 4, Watch: &pb.WatchSessionsRequest{Group: "/"}}, {Id: 5}},
	})
	if err != nil {
		t.Fatal(err)
	}
	if got := ends(t, stream, 2); got[4] != codes.InvalidArgument || got[5] != codes.InvalidArgument {
		t.Fatalf("ended: %v", got)
	}
	// One that has no room falls behind, and is told so when it has.
	r.putSession(&pb.Session{Group: "default", Id: "s"})
	if resp, err := stream.Recv(); err != nil || resp.GetNotices()[0].GetEvent().GetRevision() != 10 {
		t.Fatalf("%v, %v", resp, err)
	}
	r.services.hubs.now.mu.Lock()
	for _, topic := range r.services.hubs.now.topics { // as after many changes
		topic.since, topic.notices = 10, nil
	}
	r.services.hubs.now.mu.Unlock()
	r.compact()
	err = stream.Send(&pb.SharedWatchRequest{More: []*pb.SharedWatchMore{{Id: 2, Bytes: 1}, {Id: 77, Bytes: 1}}})
	if err != nil {
		t.Fatal(err)
	}
	if got := ends(t, stream, 1); got[2] != codes.OutOfRange {
		t.Fatalf("ended: %v", got)
	}
	// The state is replaced: it may begin anew on the same stream.
	r.replace(&pb.Group{Name: "default"})
	if got := ends(t, stream, 1); got[0] != codes.OutOfRange {
		t.Fatalf("ended: %v", got)
	}
	err = stream.Send(&pb.SharedWatchRequest{
		Begin: []*pb.SharedWatchBegin{{Window: 1 << 20, Watch: &pb.WatchSessionsRequest{Prefix: "s"}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	if resp, err := stream.Recv(); err != nil || resp.GetNotices()[0].GetEvent().GetRevision() != 10 {
		t.Fatalf("%v, %v", resp, err)
	}
}

// TestSharedWatch_Ends when a client gives two watches the same id, and when the node is out
// of touch: then all its watches had better go elsewhere.
func TestSharedWatch_Ends(t *testing.T) {
	t.Parallel()
	var away atomic.Bool
	r := newRig(t, "n1", func(c *Config) { c.InTouch = func() bool { return !away.Load() } })
	drain := func(stream grpc.BidiStreamingClient[pb.SharedWatchRequest, pb.SharedWatchResponse]) (err error) {
		for err == nil {
			_, err = stream.Recv()
		}
		return err
	}
	twice := shared(t, r, &reader{})
	err := twice.Send(&pb.SharedWatchRequest{Begin: []*pb.SharedWatchBegin{{Watch: &pb.WatchSessionsRequest{}}}})
	if err != nil {
		t.Fatal(err)
	}
	wantIs(t, drain(twice), hastate.ErrInvalid)
	stands := shared(t, r, &reader{})
	away.Store(true)
	wantIs(t, drain(stands), hastate.ErrNoLeader)
	if r.services.hubs.now != nil {
		t.Error("watches are left without a stream")
	}
}

// TestSharedWatch_Limit: there is one, and room again when a watch has ended.
func TestSharedWatch_Limit(t *testing.T) {
	w := newSharedWatch(newRig(t, "n1").services)
	defer w.close()
	begin := func(id uint64) error {
		return w.begin(&pb.SharedWatchBegin{Id: id, Watch: &pb.WatchSessionsRequest{Prefix: fmt.Sprint(id)}})
	}
	for id := range uint64(maxSharedWatches) {
		if err := begin(id); err != nil {
			t.Fatal(err)
		}
	}
	if err := begin(maxSharedWatches); !errors.Is(err, hastate.ErrLimit) {
		t.Fatalf("one too many: %v", err)
	}
	err := first(w.request(&pb.SharedWatchRequest{End: []uint64{7, 7}}, newSharedBatch()), begin(maxSharedWatches))
	if err != nil {
		t.Fatal(err)
	}
}

// TestSharedWatch_CatchesUp with all that came before it began, without waiting for more.
func TestSharedWatch_CatchesUp(t *testing.T) {
	r := newRig(t, "n1")
	for i := range 3 * fakeFeedBatch {
		r.putSession(&pb.Session{Group: "default", Id: fmt.Sprint(i)})
	}
	w, b := newSharedWatch(r.services), newSharedBatch()
	defer w.close()
	begin := &pb.SharedWatchBegin{Window: 1 << 20, Watch: &pb.WatchSessionsRequest{AfterRevision: 1}}
	err := w.begin(begin)
	for err == nil && len(w.ready)+len(w.late) > 0 {
		err = w.fill(t.Context(), b)
	}
	if err != nil || len(b.changes) != 3*fakeFeedBatch-1 {
		t.Fatalf("%d changes, %v", len(b.changes), err)
	}
}

// TestSharedWatch_MessagesAreBounded, also when many watches have something to tell at once.
func TestSharedWatch_MessagesAreBounded(t *testing.T) {
	const sessions, size = 40, 100 << 10
	r := newRig(t, "n1")
	for i := range sessions {
		r.putSession(&pb.Session{Group: "default", Id: fmt.Sprint(i, "."), Value: make([]byte, size)})
	}
	for _, after := range []uint64{0, 1} {
		w := newSharedWatch(r.services)
		defer w.close()
		for i := range uint64(sessions) {
			req := &pb.WatchSessionsRequest{Prefix: fmt.Sprint(i, "."), AfterRevision: after}
			if err := w.begin(&pb.SharedWatchBegin{Id: i, Window: 1, Watch: req}); err != nil {
				t.Fatal(err)
			}
		}
		told := 0
		for len(w.ready)+len(w.late) > 0 {
			b := newSharedBatch()
			if err := w.fill(t.Context(), b); err != nil {
				t.Fatal(err)
			}
			bytes := 0
			for _, n := range b.notices() {
				if n.GetEvent() != nil {
					told++
				}
				bytes += proto.Size(n)
			}
			if bytes > maxEventBytes+2*size {
				t.Errorf("a message of %d bytes", bytes)
			}
		}
		if told != sessions-int(after) {
			t.Errorf("%d changes after %d", told, after)
		}
	}
}

// TestSharedBatch_InOrderForEach: one watch may have been told of a change before another one
// is told of an older one.
func TestSharedBatch_InOrderForEach(t *testing.T) {
	b := newSharedBatch()
	events := map[uint64]*pb.SessionEvent{}
	for _, r := range []uint64{5, 6, 7} {
		events[r] = &pb.SessionEvent{Revision: r}
	}
	b.begin(2, 4)
	b.change(1, events[7], form{})
	for _, r := range []uint64{5, 6, 7} {
		b.change(2, events[r], form{})
	}
	b.reach(3, 6)
	b.end(2, hastate.ErrInvalid)
	var got []string
	for _, n := range b.notices() {
		got = append(got, fmt.Sprint(n.GetRevision(), n.GetIds()))
	}
	if want := "4 [2], 5 [2], 6 [2], 6 [3], 7 [1 2], 0 [2]"; strings.Join(got, ", ") != want {
		t.Errorf("got %s, want %s", strings.Join(got, ", "), want)
	}
}
