// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"iter"
	"maps"
	"sort"
	"strings"
	"sync"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// What topics keep unless a test says otherwise.
const (
	keptNotices = 1024
	// keptBytes is about events. What was encoded of them may take as much again.
	keptBytes = 64 << 20
)

// hubs has the hub of now. One that has missed changes is replaced by the next.
type hubs struct {
	state  State
	encode encoder
	// keep is how many notices a topic keeps for its readers, and keepBytes what all topics
	// keep together. One that falls further behind reads the feed of the state, which keeps
	// more: by itself, or with all others of its SharedWatch that are behind.
	keep      int
	keepBytes int64

	mu  sync.Mutex
	now *hub // guarded by mu; nil: nobody watches
}

// encoder makes the message for all who are told of one change alone.
type encoder func(*pb.SessionEvent) (rpc.SharedMessage, error)

// hub hands changes of sessions to those who watch them. One goroutine reads the feed of
// the state: if each watch did, every write would wake all watches of the cluster. It
// lives as long as it has readers.
type hub struct {
	stop    context.CancelFunc
	done    chan struct{}
	readers int // guarded by hubs.mu

	mu sync.Mutex // guards the fields below, and those of topics
	// at is up to which revision everything has been handed out.
	at uint64
	// missed is why changes were missed: the readers of now end with it.
	missed error
	topics map[topicName]*topic
	// lengths counts the topics of a group by the length of their prefixes: only those
	// beginnings of an id are looked up.
	lengths map[string]map[int]int
	// handed says which topics were given what, the oldest first. It takes handedBytes,
	// which counts what a topic no longer has, too.
	handed      []handed
	handedBytes int64
}

type handed struct {
	topic    *topic
	revision uint64
	bytes    int64
}

type topicName struct{ group, prefix string }

// topic is what all watches of one group and prefix share.
type topic struct {
	name    topicName
	readers int
	// since: every change after this revision is in notices, in order.
	since   uint64
	notices []*notice
	// news is closed and replaced when there is something to take.
	news chan struct{}
	// ears are told so, too: how many subscriptions each has here.
	ears map[*ear]int
}

// ear is how one stream hears which topics of many have something to take.
type ear struct {
	// wake has room for one token: there are some.
	wake chan struct{}

	mu     sync.Mutex
	topics map[*topic]struct{} // guarded by mu
}

func newEar() *ear { return &ear{wake: make(chan struct{}, 1), topics: make(map[*topic]struct{})} }

func (e *ear) add(t *topic) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.topics[t] = struct{}{}
}

// take returns the topics that the ear was told of since the last time.
func (e *ear) take() map[*topic]struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	topics := e.topics
	e.topics = make(map[*topic]struct{})
	return topics
}

// notice is one change of a session.
type notice struct {
	event *pb.SessionEvent
	// extends is as in Event.
	extends uint64
	encode  func() (rpc.SharedMessage, error) // once for all
}

// newNotice is for those who share its message, if encode is not nil.
func newNotice(e *Event, encode encoder) *notice {
	n := &notice{event: e.Session, extends: e.Extends}
	if encode != nil {
		n.encode = sync.OnceValues(func() (rpc.SharedMessage, error) { return encode(n.event) })
	}
	return n
}

// enter returns the hub with one more reader.
func (x *hubs) enter() (*hub, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.now == nil || x.now.broken() {
		h, err := x.start()
		if err != nil {
			return nil, err
		}
		x.now = h
	}
	x.now.readers++
	return x.now, nil
}

// leave takes a reader away. The last one waits for the end of the hub.
func (x *hubs) leave(h *hub) {
	x.mu.Lock()
	h.readers--
	last := h.readers == 0
	if last && x.now == h {
		x.now = nil
	}
	x.mu.Unlock()
	if last {
		h.stop()
		<-h.done
	}
}

func newHub(at uint64) *hub {
	return &hub{at: at, topics: make(map[topicName]*topic), lengths: make(map[string]map[int]int)}
}

// start subscribes to the state and begins to hand out what comes.
func (x *hubs) start() (*hub, error) {
	var feed Feed
	var from uint64
	for tries := 0; feed == nil; tries++ {
		var err error
		from = x.state.Revision()
		// The state may be replaced between the two, but not again and again.
		if feed, err = x.state.Subscribe(from); err != nil && (tries == 3 || !errors.Is(err, hastate.ErrCompacted)) {
			return nil, err
		}
	}
	ctx, stop := context.WithCancel(context.Background()) // leave ends it
	h := newHub(from)
	h.stop = stop
	h.done = make(chan struct{})
	go func() {
		defer close(h.done)
		defer feed.Close()
		for {
			events, err := feed.Next(ctx)
			if err != nil {
				h.end(err)
				return
			}
			h.hand(events, x.encode, x.keep)
			h.trim(x.keepBytes)
		}
	}()
	return h, nil
}

func (h *hub) broken() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.missed != nil
}

// end lets all readers know that changes are missing.
func (h *hub) end(why error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.missed = why
	wake(maps.Values(h.topics))
}

// wake tells those who read topics that there is something to take. An ear hears of all of them
// before its stream goes on, which so sends what they have in common once. The hub is locked.
func wake(topics iter.Seq[*topic]) {
	ears := make(map[*ear]struct{})
	for t := range topics {
		close(t.news)
		t.news = make(chan struct{})
		for e := range t.ears {
			e.add(t)
			ears[e] = struct{}{}
		}
	}
	for e := range ears {
		retry.Wake(e.wake)
	}
}

// hand gives changes to the topics that they concern, which keep so many.
func (h *hub) hand(events []Event, encode encoder, keep int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	told := make(map[*topic]struct{})
	for _, e := range events {
		s := e.Session.GetSession()
		if s == nil || h.lengths[s.GetGroup()] == nil {
			continue
		}
		n := newNotice(&e, encode)
		bytes := eventCost(e.Session)
		for length := range h.lengths[s.GetGroup()] {
			if length > len(s.GetId()) {
				continue
			}
			if t := h.topics[topicName{s.GetGroup(), s.GetId()[:length]}]; t != nil {
				t.add(n, keep)
				h.handed = append(h.handed, handed{t, e.Revision, bytes})
				h.handedBytes += bytes
				bytes = minEventCost // the topics have the event in common
				told[t] = struct{}{}
			}
		}
	}
	h.at = events[len(events)-1].Revision
	wake(maps.Keys(told))
}

// trim takes the oldest notices from their topics until all take no more than so many bytes.
func (h *hub) trim(most int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	n := 0
	for ; h.handedBytes > most; n++ {
		old := h.handed[n]
		h.handedBytes -= old.bytes
		if t := old.topic; len(t.notices) > 0 && t.notices[0].event.GetRevision() <= old.revision {
			t.drop(1)
		}
	}
	clear(h.handed[:n])
	h.handed = h.handed[n:]
}

func (t *topic) add(n *notice, keep int) {
	t.notices = append(t.notices, n)
	t.drop(max(len(t.notices)-keep, 0))
}

// drop forgets the oldest notices.
func (t *topic) drop(n int) {
	if n > 0 {
		t.since = t.notices[n-1].event.GetRevision()
		clear(t.notices[:n])
		t.notices = t.notices[n:]
	}
}

// after is what it has after a revision. The hub is locked.
func (t *topic) after(revision uint64) []*notice {
	from := sort.Search(len(t.notices), func(i int) bool { return t.notices[i].event.GetRevision() > revision })
	return t.notices[from:]
}

// open returns a topic with one more reader, and perhaps an ear of it.
func (h *hub) open(name topicName, by *ear) *topic {
	h.mu.Lock()
	defer h.mu.Unlock()
	t := h.topics[name]
	if t == nil {
		t = &topic{name: name, since: h.at, news: make(chan struct{}), ears: make(map[*ear]int)}
		h.topics[name] = t
		if h.lengths[name.group] == nil {
			h.lengths[name.group] = make(map[int]int)
		}
		h.lengths[name.group][len(name.prefix)]++
	}
	t.readers++
	if by != nil {
		t.ears[by]++
	}
	return t
}

// drop takes away a reader, and its ear.
func (h *hub) drop(t *topic, by *ear) {
	h.mu.Lock()
	defer h.mu.Unlock()
	t.ears[by]--
	if t.ears[by] <= 0 {
		delete(t.ears, by)
	}
	t.readers--
	if t.readers > 0 {
		return
	}
	t.notices = nil // handed may know the topic for long
	delete(h.topics, t.name)
	lengths := h.lengths[t.name.group]
	length := len(t.name.prefix)
	lengths[length]--
	if lengths[length] == 0 {
		delete(lengths, length)
	}
	if len(lengths) == 0 {
		delete(h.lengths, t.name.group)
	}
}

func (n topicName) has(e Event) bool {
	s := e.Session.GetSession()
	return s != nil && s.GetGroup() == n.group && strings.HasPrefix(s.GetId(), n.prefix)
}
