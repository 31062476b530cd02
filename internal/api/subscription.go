// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"slices"
	"time"
)

// subscription reads the changes of one topic after a revision. One goroutine uses it.
type subscription struct {
	hubs  *hubs
	hub   *hub
	topic *topic
	// ear is told when there may be more than look has returned; nil: next waits instead.
	ear *ear
	// seen is up to which revision it has read.
	seen uint64
	// feed is the state's own, while the topic does not reach back to seen; not with an ear.
	feed Feed
}

// subscribe returns the changes of sessions after a revision. CompactedError if they are
// not kept. by, if not nil, is told of news of the topic until close, and look is to be used
// in place of next.
func (x *hubs) subscribe(group, prefix string, after uint64, by *ear) (*subscription, error) {
	h, err := x.enter()
	if err != nil {
		return nil, err
	}
	s := &subscription{hubs: x, hub: h, topic: h.open(topicName{group, prefix}, by), ear: by, seen: after}
	if by != nil {
		return s, nil
	}
	h.mu.Lock()
	_, err = s.behind()
	h.mu.Unlock()
	if err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

// close ends the subscription. It must be called once.
func (s *subscription) close() {
	if s.feed != nil {
		s.feed.Close()
	}
	s.hub.drop(s.topic, s.ear)
	s.hubs.leave(s.hub)
}

// next waits for changes of the topic, until a time. It returns them in order and
// without a gap; none, and no error, if the time has come. seen moves on with them, and
// past changes of others. CompactedError if some were missed.
func (s *subscription) next(ctx context.Context, until <-chan time.Time) ([]*notice, error) {
	for {
		notices, news, err := s.take()
		if err != nil || len(notices) > 0 {
			return notices, err
		}
		if s.feed != nil {
			if notices, err = s.read(ctx); err != nil || len(notices) > 0 {
				return notices, err
			}
			continue
		}
		select {
		case <-news:
		case <-until:
			notices, _, err = s.take()
			return notices, err
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// look is next without a wait. behind: the topic does not reach back to what comes after seen.
func (s *subscription) look() (notices []*notice, behind bool, err error) {
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	if s.hub.missed != nil {
		return nil, false, s.hub.missed
	}
	if s.seen < s.topic.since {
		return nil, true, nil
	}
	return s.rest(), false, nil
}

// behind reports whether the topic does not reach back to what comes after seen, and
// sees to it that there is a feed if so, and only then. The hub is locked.
func (s *subscription) behind() (behind bool, err error) {
	behind = s.seen < s.topic.since
	switch {
	case behind && s.feed == nil:
		s.feed, err = s.hubs.state.Subscribe(s.seen)
	case !behind && s.feed != nil:
		s.feed.Close()
		s.feed = nil
	}
	return behind, err
}

// take returns what the topic has after seen, and moves that on. news is closed when
// there is more.
func (s *subscription) take() (notices []*notice, news <-chan struct{}, err error) {
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	if s.hub.missed != nil {
		return nil, nil, s.hub.missed
	}
	if behind, err := s.behind(); behind || err != nil {
		return nil, nil, err
	}
	return s.rest(), s.topic.news, nil
}

// rest is what the topic has after seen, which moves on. The hub is locked.
func (s *subscription) rest() []*notice {
	notices := s.topic.after(s.seen)
	s.seen = max(s.seen, s.hub.at)
	return slices.Clone(notices)
}

// read takes the next changes of the feed. There are some: the topic is ahead.
func (s *subscription) read(ctx context.Context) (notices []*notice, err error) {
	events, err := s.feed.Next(ctx)
	if err != nil {
		return nil, err
	}
	for _, e := range events {
		if s.topic.name.has(e) {
			notices = append(notices, newNotice(&e, s.hubs.encode))
		}
		s.seen = e.Revision
	}
	return notices, nil
}
