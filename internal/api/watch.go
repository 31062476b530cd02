// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// maxWatchedGroups bounds the list of a WatchRequest.
	maxWatchedGroups = 1024
	// manyGroups: above it heartbeats carry so much that they come slower.
	manyGroups    = 100
	slowHeartbeat = time.Second
)

// groupWatch is one Watch stream.
type groupWatch struct {
	s      *Services
	stream pb.GroupService_WatchServer
	// wanted groups; empty: all. key is the same for all watches of the same ones.
	wanted map[string]bool
	key    string
	feed   Feed
	// seen is up to which revision the stream is complete.
	seen uint64
}

func (x *groupServer) Watch(req *pb.WatchRequest, stream pb.GroupService_WatchServer) error {
	w := &groupWatch{s: x.s, stream: stream, wanted: make(map[string]bool)}
	for _, g := range req.GetGroups() {
		name, err := groupName(g)
		if err != nil {
			return err
		}
		w.wanted[name] = true
	}
	w.key = groupsKey(w.wanted)
	defer func() { // not the feed of now: it may be replaced
		if w.feed != nil {
			w.feed.Close()
		}
	}()
	if err := x.s.inTouch(); err != nil {
		return err
	}
	if err := w.begin(req.GetAfterRevision()); err != nil {
		return err
	}
	return w.run(stream.Context())
}

// begin subscribes after a revision, or sends the current state if it is 0.
func (w *groupWatch) begin(after uint64) error {
	if after == 0 {
		return w.current()
	}
	if err := w.subscribe(after); err != nil {
		return err
	}
	return w.heartbeat()
}

// subscribe begins a feed that does not wake the watch when sessions change: there are
// thousands of watches, and as many changes a second.
func (w *groupWatch) subscribe(after uint64) error {
	feed, err := w.s.cfg.State.SubscribeGroups(after)
	if err != nil {
		return err
	}
	w.feed = feed
	w.seen = after
	return nil
}

// current sends the state and subscribes to what comes after it: not to anything that it contains,
// of which a client that goes on at another node would be told after it.
func (w *groupWatch) current() error {
	groups, from := w.s.cfg.State.GroupsAt()
	if err := w.subscribe(from); err != nil {
		return err
	}
	for _, g := range groups {
		if !w.wants(g.GetName()) {
			continue
		}
		// Without a revision: who resumes in the middle of the state starts anew.
		if err := w.send(&pb.WatchResponse{Group: g}); err != nil {
			return err
		}
	}
	return w.heartbeat()
}

// send adds the group's primary and the gates to a message.
func (w *groupWatch) send(res *pb.WatchResponse) error {
	res.Primary = w.s.primaryOf(res.GetGroup())
	res.Gates = w.s.gateURLs(w.stream.Context(), res.GetPrimary().GetNodeId())
	return w.stream.Send(res)
}

func (w *groupWatch) wants(group string) bool { return len(w.wanted) == 0 || w.wanted[group] }

// heartbeat says how far the stream is complete and renews the primaries. The
// watch ends when this node is out of touch.
func (w *groupWatch) heartbeat() error {
	if err := w.s.inTouch(); err != nil {
		return err
	}
	w.seen = max(w.seen, w.feed.Reached())
	name := beatName{groups: w.key, seen: w.seen, behind: w.s.cfg.State.Revision() < w.seen}
	m, err := w.s.beats.get(name, func() (rpc.SharedMessage, error) {
		res := &pb.WatchResponse{Revision: w.seen, Heartbeat: true}
		for _, g := range w.groups() {
			res.Primaries = append(res.Primaries, w.s.primaryOf(g))
		}
		w.s.FillHeader(res)
		return rpc.EncodeOnce(res)
	})
	if err != nil {
		return err
	}
	return w.stream.SendMsg(m)
}

// groups are the records of the watched groups as of now.
func (w *groupWatch) groups() []*pb.Group {
	if len(w.wanted) == 0 {
		return w.s.cfg.State.Groups()
	}
	var out []*pb.Group
	for name := range w.wanted {
		if g, ok := w.s.cfg.State.Group(name); ok {
			out = append(out, g)
		}
	}
	slices.SortFunc(out, func(a, b *pb.Group) int { return cmp.Compare(a.GetName(), b.GetName()) })
	return out
}

func (w *groupWatch) interval() time.Duration {
	if len(w.wanted) > manyGroups || (len(w.wanted) == 0 && len(w.s.cfg.State.Groups()) > manyGroups) {
		return max(slowHeartbeat, w.s.cfg.Profile.Renew)
	}
	return w.s.cfg.Profile.Renew
}

// run sends changes, and a heartbeat whenever one is due.
func (w *groupWatch) run(ctx context.Context) error {
	due := time.Now().Add(w.interval())
	for {
		events, err := next(ctx, w.feed, due)
		switch {
		case errors.Is(err, hastate.ErrCompacted):
			// This reader is slower than the changes: it gets their sum.
			w.feed.Close()
			if err := w.current(); err != nil {
				return err
			}
		case err != nil:
			return fmt.Errorf("watch groups: %w", err)
		}
		for _, e := range events {
			if err := w.event(e); err != nil {
				return err
			}
		}
		if now := time.Now(); !now.Before(due) {
			if err := w.heartbeat(); err != nil {
				return err
			}
			due = now.Add(w.interval())
		}
	}
}

// next waits for changes. None until a time is no error, whatever else is: a feed
// that has ended would end at once again.
func next(ctx context.Context, feed Feed, until time.Time) ([]Event, error) {
	timed, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	events, err := feed.Next(timed)
	if err != nil && timed.Err() != nil {
		return nil, ctx.Err()
	}
	return events, err
}

// event sends what a change means for the watched groups.
func (w *groupWatch) event(e Event) error {
	w.seen = e.Revision
	g := e.Group
	if g == nil && e.Instance != nil {
		// The address of a primary may have changed. A group that has changed since is
		// told by its own event, which comes in its turn.
		now, ok := w.s.cfg.State.Group(e.Instance.GetGroup())
		if ok && now.GetHolder() == e.Instance.GetNodeId() && now.GetRevision() <= e.Revision {
			g = now
		}
	}
	if g == nil || !w.wants(g.GetName()) {
		return nil
	}
	return w.send(&pb.WatchResponse{
		Revision:   e.Revision,
		Group:      g,
		Transition: e.Transition,
		Deleted:    e.Group != nil && e.Removed,
	})
}
