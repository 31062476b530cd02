// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// maxSharedWatches bounds the watches of one stream.
	maxSharedWatches = 16 << 10
	// maxSharedEntries bounds one SharedWatchRequest, and so what is answered to it.
	maxSharedEntries = 1024
	// maxWatchWindow bounds a window, whatever the client says.
	maxWatchWindow = 1 << 30
	// sharedPage is how many current sessions are read at a time for one watch.
	sharedPage = 100
	// maxLaterChanges bounds what the watches of a stream keep for later, together: as much as the
	// largest group can make one of them keep.
	maxLaterChanges = hastate.MaxSessionsPerGroup
)

// sharedWatch is one SharedWatch stream. One goroutine uses it. It keeps no changes, but for
// those that come while a watch is told the current sessions: a watch whose client has no room,
// and a stream whose client does not read, stay behind, and are told so when what they have not
// read is no longer kept.
type sharedWatch struct {
	groups rpc.ItemCheck
	s      *Services
	ear    *ear
	// watches by id, and by topic.
	watches map[uint64]*sharedMember
	topics  map[*topic]map[*sharedMember]struct{}
	// ready are the members that may have something to be told, in the order of their turns.
	ready []*sharedMember
	// late are the members that are behind their topics.
	late []*sharedMember
	// maxLater is maxLaterChanges.
	maxLater int
	// tails counts the tails of all watches.
	tails int
}

// sharedRequest is a message of the client, or why there are no more.
type sharedRequest struct {
	msg *pb.SharedWatchRequest
	err error
}

func (x *sessionServer) SharedWatch(stream pb.SessionService_SharedWatchServer) error {
	in := make(chan sharedRequest)
	// It ends with the stream's context, which gRPC ends when this function returns.
	x.s.receiving.Go(func() {
		for {
			msg, err := stream.Recv()
			select {
			case in <- sharedRequest{msg, err}:
			case <-stream.Context().Done():
				return
			}
			if err != nil {
				return
			}
		}
	})
	w := newSharedWatch(x.s)
	w.groups = rpc.GroupCheck(stream.Context())
	defer w.close()
	return w.run(stream.Context(), in, stream.Send)
}

func newSharedWatch(s *Services) *sharedWatch {
	return &sharedWatch{
		s:        s,
		ear:      newEar(),
		watches:  make(map[uint64]*sharedMember),
		topics:   make(map[*topic]map[*sharedMember]struct{}),
		maxLater: maxLaterChanges,
	}
}

func (w *sharedWatch) close() {
	for _, m := range w.watches {
		m.close()
	}
}

// run tells the watches of the stream what there is, until it ends.
func (w *sharedWatch) run(
	ctx context.Context,
	in <-chan sharedRequest,
	send func(*pb.SharedWatchResponse) error,
) error {
	progress := time.NewTicker(sessionProgress)
	defer progress.Stop()
	always := make(chan struct{})
	close(always)
	if err := w.s.inTouch(); err != nil {
		return err
	}
	// Watches may have nothing to tell for a long time: the client learns that the stream stands.
	if err := send(&pb.SharedWatchResponse{}); err != nil {
		return err
	}
	for {
		var now chan struct{}
		if len(w.ready)+len(w.late) > 0 {
			now = always
		}
		b := newSharedBatch()
		select {
		case got := <-in:
			if errors.Is(got.err, io.EOF) {
				return nil
			}
			if got.err != nil {
				return got.err
			}
			if err := w.request(got.msg, b); err != nil {
				return err
			}
		case <-w.ear.wake:
			w.hear()
		case <-progress.C:
			w.progress()
			w.shed(b)
		case <-now:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if err := w.s.inTouch(); err != nil {
			return err
		}
		if err := w.fill(ctx, b); err != nil {
			return err
		}
		if notices := b.notices(); len(notices) > 0 {
			if err := send(&pb.SharedWatchResponse{Notices: notices}); err != nil {
				return err
			}
		}
	}
}

// request does what the client asks for. An error is that of the stream; one of a watch ends
// that alone.
func (w *sharedWatch) request(msg *pb.SharedWatchRequest, b *sharedBatch) error {
	for _, id := range msg.GetEnd() {
		if m := w.watches[id]; m != nil {
			w.remove(m)
		}
	}
	for _, begin := range msg.GetBegin() {
		if w.watches[begin.GetId()] != nil {
			return invalid("begin: this stream already has a watch %d: use a unique id for each watch", begin.GetId())
		}
		if err := w.begin(begin); ofOneWatch(err) {
			b.end(begin.GetId(), err)
		} else if err != nil {
			return err
		}
	}
	for _, more := range msg.GetMore() {
		if m := w.watches[more.GetId()]; m != nil {
			m.window += int64(min(more.GetBytes(), maxWatchWindow))
			m.window = min(m.window, maxWatchWindow)
			w.queue(m)
		}
	}
	return nil
}

// ofOneWatch tells an error of one watch from one of this node, which all watches had better
// leave.
func ofOneWatch(err error) bool {
	return errors.Is(err, hastate.ErrCompacted) ||
		errors.Is(err, hastate.ErrInvalid) ||
		errors.Is(err, hastate.ErrLimit) ||
		status.Code(err) == codes.PermissionDenied
}

func (w *sharedWatch) begin(begin *pb.SharedWatchBegin) error {
	if len(w.watches) >= maxSharedWatches {
		return &hastate.LimitError{
			Limit:   "watches of a stream",
			Maximum: maxSharedWatches,
			Actual:  uint64(len(w.watches)) + 1,
		}
	}
	req := begin.GetWatch()
	if req == nil {
		return invalid("begin: watch must be set")
	}
	if err := w.groups.Allow(req.GetGroup()); err != nil {
		return err
	}
	r, err := w.s.readSessions(req, w.ear, &w.tails)
	if err != nil {
		return err
	}
	r.query.Limit = sharedPage
	m := &sharedMember{sessionReader: r, id: begin.GetId(), window: int64(min(begin.GetWindow(), maxWatchWindow))}
	w.watches[m.id] = m
	of := w.topics[r.changes.topic]
	if of == nil {
		of = make(map[*sharedMember]struct{})
		w.topics[r.changes.topic] = of
	}
	of[m] = struct{}{}
	w.queue(m)
	return nil
}

func (w *sharedWatch) remove(m *sharedMember) {
	m.ended = true
	delete(w.watches, m.id)
	t := m.changes.topic
	delete(w.topics[t], m)
	if len(w.topics[t]) == 0 {
		delete(w.topics, t)
	}
	m.close()
}

func (w *sharedWatch) queue(m *sharedMember) {
	if !m.queued {
		m.queued = true
		w.ready = append(w.ready, m)
	}
}

// hear takes up the watches whose topics have news.
func (w *sharedWatch) hear() {
	for t := range w.ear.take() {
		for m := range w.topics[t] {
			w.queue(m)
		}
	}
}

// progress lets all watches look how far they are: for most of them nothing changes.
func (w *sharedWatch) progress() {
	for _, m := range w.watches {
		m.due = true
		w.queue(m)
	}
}

// shed ends the watches that keep the most for later, until all keep no more than a stream may:
// their client gives them no room. They are told that changes were missed.
func (w *sharedWatch) shed(b *sharedBatch) {
	kept := 0
	for _, m := range w.watches {
		kept += len(m.later.last)
	}
	if kept <= w.maxLater {
		return
	}
	most := func(x, y *sharedMember) int { return cmp.Compare(len(y.later.last), len(x.later.last)) }
	for _, m := range slices.SortedFunc(maps.Values(w.watches), most) {
		if kept <= w.maxLater {
			return
		}
		kept -= len(m.later.last)
		b.end(m.id, &hastate.CompactedError{Oldest: m.changes.seen, Newest: m.changes.seen})
		w.remove(m)
	}
}

// fill lets those that are ready tell what they have, in turn, until nobody has more or the
// message is full.
func (w *sharedWatch) fill(ctx context.Context, b *sharedBatch) error {
	for len(w.ready) > 0 && !b.full() {
		m := w.ready[0]
		w.ready[0], w.ready = nil, w.ready[1:]
		if m.ended {
			continue
		}
		m.queued = false
		next, err := m.tell(b)
		switch {
		case ofOneWatch(err):
			b.end(m.id, err)
			w.remove(m)
		case err != nil:
			return err
		case next == hasMore:
			w.queue(m)
		case next == isLate:
			m.queued = true
			w.late = append(w.late, m)
		}
	}
	if len(w.late) > 0 && !b.full() {
		return w.catchUp(ctx, b)
	}
	return nil
}

// catchUp reads the next changes for all that are behind at once: after a node was lost that
// may be thousands, and each by itself would read all that was written meanwhile.
func (w *sharedWatch) catchUp(ctx context.Context, b *sharedBatch) error {
	late := slices.DeleteFunc(w.late, func(m *sharedMember) bool { return m.ended })
	w.late = nil
	if len(late) == 0 {
		return nil
	}
	past := newHub(
		slices.MinFunc(late, func(x, y *sharedMember) int {
			return cmp.Compare(x.changes.seen, y.changes.seen)
		}).changes.seen,
	)
	events, err := w.s.changesAfter(ctx, past.at)
	var compacted *hastate.CompactedError
	if err != nil && !errors.As(err, &compacted) {
		return err
	}
	if compacted == nil {
		for _, m := range late {
			past.open(m.changes.topic.name, nil)
		}
		past.hand(events, nil, len(events))
	}
	for i, m := range late {
		if b.full() {
			w.late = late[i:]
			return nil
		}
		seen := m.changes.seen
		m.queued = false
		if compacted != nil && (seen == past.at || seen < compacted.Oldest) {
			b.end(m.id, err)
			w.remove(m)
			continue
		}
		if compacted == nil && seen < past.at {
			m.changes.seen = past.at
			if notices := past.topics[m.changes.topic.name].after(seen); m.late() {
				m.keep(notices)
			} else {
				m.change(b, m.merge(notices))
			}
		}
		w.queue(m)
	}
	return nil
}

// changesAfter returns some changes after a revision, of which there are some.
func (s *Services) changesAfter(ctx context.Context, revision uint64) ([]Event, error) {
	feed, err := s.cfg.State.Subscribe(revision)
	if err != nil {
		return nil, err
	}
	defer feed.Close()
	return feed.Next(ctx)
}
