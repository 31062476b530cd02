// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/api/rpc"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// maxEventBytes is about how much one WatchSessionsResponse carries.
	maxEventBytes = 1 << 20
	// sessionProgress is how often a watch without changes says how far it is.
	sessionProgress = time.Second
)

// sessionWatch is one WatchSessions stream.
type sessionWatch struct {
	*sessionReader
	stream pb.SessionService_WatchSessionsServer
}

func (x *sessionServer) WatchSessions(
	req *pb.WatchSessionsRequest,
	stream pb.SessionService_WatchSessionsServer,
) error {
	r, err := x.s.readSessions(req, nil, new(int))
	if err != nil {
		return err
	}
	defer r.close()
	w := &sessionWatch{r, stream}
	if err := w.list(stream.Context()); err != nil {
		return err
	}
	// Also without a change: the client learns that the watch stands.
	if err := stream.Send(&pb.WatchSessionsResponse{Revision: w.began}); err != nil {
		return err
	}
	if err := w.catchUp(stream.Context()); err != nil {
		return err
	}
	return w.run(stream.Context())
}

// list sends the current records. They carry no revision to resume from: who
// resumes in the middle of them starts anew.
func (w *sessionWatch) list(ctx context.Context) error {
	for w.listing {
		if err := w.follow(ctx); err != nil {
			return err
		}
		events, err := w.page(math.MaxInt64)
		if err != nil {
			return err
		}
		if len(events) > 0 {
			if err := w.stream.Send(&pb.WatchSessionsResponse{Events: w.formed(events)}); err != nil {
				return err
			}
		}
	}
	return nil
}

// follow keeps for later what has changed by now.
func (w *sessionWatch) follow(ctx context.Context) error {
	now := make(chan time.Time)
	close(now)
	for {
		if err := ctx.Err(); err != nil {
			return err
		}
		notices, err := w.changes.next(ctx, now)
		if err != nil {
			return fmt.Errorf("watch sessions: %w", err)
		}
		w.keep(notices)
		if w.changes.feed == nil {
			return nil
		}
	}
}

// catchUp sends what has changed since it was listed.
func (w *sessionWatch) catchUp(ctx context.Context) error {
	for w.late() {
		if err := w.follow(ctx); err != nil {
			return err
		}
		events, err := w.kept(maxEventBytes)
		if err != nil {
			return err
		}
		if len(events) > 0 {
			if err := w.send(events, events[len(events)-1].GetRevision()); err != nil {
				return err
			}
		}
	}
	return nil
}

// run sends changes until the stream ends. A reader that falls too far behind is told
// so: what was deleted meanwhile is no longer known.
func (w *sessionWatch) run(ctx context.Context) error {
	told := w.began
	progress := time.NewTicker(sessionProgress)
	defer progress.Stop()
	for {
		notices, err := w.changes.next(ctx, progress.C)
		if err != nil {
			return fmt.Errorf("watch sessions: %w", err)
		}
		if err := w.s.inTouch(); err != nil {
			return err
		}
		if told, err = w.tell(notices, told); err != nil {
			return err
		}
		w.forget()
	}
}

// tell sends what is new, or how far the stream is. told is up to which revision the client
// knows that it is complete, before and after.
func (w *sessionWatch) tell(notices []*notice, told uint64) (uint64, error) {
	if len(notices) == 1 && len(w.listed) == 0 && w.wantsWhole() {
		return notices[0].event.GetRevision(), w.sendOne(notices[0])
	}
	seen := w.changes.seen
	// All of them may be older than what was listed: then only the revision is news.
	if events := w.merge(notices); len(events) > 0 {
		return seen, w.send(events, seen)
	}
	if told < seen {
		return seen, w.stream.Send(&pb.WatchSessionsResponse{Revision: seen})
	}
	return told, nil
}

// sendOne sends a change in the message that all watches of it share.
func (w *sessionWatch) sendOne(n *notice) error {
	m, err := n.encode()
	if err != nil {
		return err
	}
	return w.stream.SendMsg(m)
}

// encodeEvent is the message of a change alone. It is complete up to that.
func (s *Services) encodeEvent(e *pb.SessionEvent) (rpc.SharedMessage, error) {
	res := &pb.WatchSessionsResponse{Events: []*pb.SessionEvent{e}, Revision: e.GetRevision()}
	s.FillHeader(res)
	return rpc.EncodeOnce(res)
}

// formed replaces events that are about to be sent with their forms for this watch.
func (w *sessionWatch) formed(events []*pb.SessionEvent) []*pb.SessionEvent {
	for i, e := range events {
		events[i] = w.sending(e).of(e)
	}
	return events
}

// send sends events in messages of bounded size. Each message is complete up to
// its last event; the last one up to revision.
func (w *sessionWatch) send(events []*pb.SessionEvent, revision uint64) error {
	events = w.formed(events)
	for len(events) > 0 {
		n, size := 0, 0
		for n < len(events) && (n == 0 || size < maxEventBytes) {
			size += proto.Size(events[n])
			n++
		}
		res := &pb.WatchSessionsResponse{Events: events[:n], Revision: events[n-1].GetRevision()}
		events = events[n:]
		if len(events) == 0 {
			res.Revision = revision
		}
		if err := w.stream.Send(res); err != nil {
			return err
		}
	}
	return nil
}
