// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"container/heap"
	"context"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// ClientIdle is how long a writer may be silent before it is forgotten.
	ClientIdle = time.Hour
	// clientCheck is how often a writer is looked at.
	clientCheck = ClientIdle / 4
	// expireRetry is when something due is proposed again if it is still there.
	expireRetry = 10 * time.Second
	// A step of the age lasts 1/tenureSteps of the leader's tenure, and at least minAgeStep.
	tenureSteps = 4
	minAgeStep  = 250 * time.Millisecond
	// maxTTL keeps sums of times in range.
	maxTTL = time.Duration(1 << 61)
)

// Expiry says to the leader what has been idle for too long. It counts from the
// last write that this node has applied, which is never earlier than the write
// itself: expiry may come late, never early. What was written before this node led
// has been idle for as long as the age of the state says at least. It holds something
// only for sessions with a time to live and for writers, and only between Reset and Stop.
type Expiry struct {
	m     *Machine
	clock clock.Clock
	// unconfirmed is for Next alone.
	unconfirmed unconfirmed

	// mu guards the fields below. It is taken after Machine.mu.
	mu sync.Mutex
	// on: the node leads and everything is tracked.
	on bool
	// stale: the state was replaced and has to be looked through again.
	stale bool
	// over is closed when the node leads no more.
	over <-chan struct{}
	// age of the state, and when this node has seen it become that, or began to lead.
	age      uint64
	since    clock.Instant
	began    clock.Instant // when this node began to lead
	sessions map[string]*idle
	clients  map[uint64]*idle
	queue    idleQueue
}

// idle is one session or writer.
type idle struct {
	key    string // Of the session; empty for a writer.
	client uint64
	group  string
	id     string
	// version is the session's revision or the writer's sequence number when it
	// was last seen to change.
	version uint64
	ttl     time.Duration
	// due is when it may expire.
	due clock.Instant
	// at is where it is queued. It is never later than due, and moves only when it comes up, so
	// that a write costs no sorting.
	at    clock.Instant
	place int
}

// NewExpiry returns the Machine's Expiry, switched off. A Machine has one: a
// second one takes the place of the first. A nil clock is that of Options.
func NewExpiry(m *Machine, c clock.Clock) *Expiry {
	if c == nil {
		c = m.opts.Clock
	}
	x := &Expiry{m: m, clock: c}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.expiry = x
	return x
}

// Reset begins to track: the node has become leader, until ctx ends. It reads all sessions with a
// time to live. With many of them that takes long, and if the node is elected again meanwhile the
// next term waits for the end of this one: so it ends with ctx.
func (x *Expiry) Reset(ctx context.Context, now clock.Instant) {
	x.mu.Lock()
	x.over = ctx.Done()
	x.mu.Unlock()
	x.reset(now)
}

func (x *Expiry) reset(now clock.Instant) {
	x.mu.Lock()
	over := x.over
	x.on = true
	x.stale = false
	x.sessions = map[string]*idle{}
	x.clients = map[uint64]*idle{}
	x.queue = nil
	x.mu.Unlock()
	// From here on writes are noted: what is read below and was written since is tracked already.
	type used struct{ seq, age uint64 }
	x.m.mu.RLock()
	age := x.m.state.Age
	writers := make(map[uint64]used, len(x.m.state.Clients))
	for n, w := range x.m.state.Clients {
		writers[n] = used{w.HighestSeq, w.UsedAge}
	}
	x.mu.Lock()
	x.since = x.clock.Now()
	x.age = age
	x.began = x.since
	x.mu.Unlock()
	x.m.mu.RUnlock()
	if err := x.trackMortals(over, now, age); err != nil {
		x.m.haltOn(err)
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	for n, w := range writers {
		if x.on && x.clients[n] == nil {
			x.trackClient(n, w.seq, now, idleFor(age, w.age))
		}
	}
}

// mortalStep is how many sessions are looked at at a time, while nothing can be applied.
const mortalStep = 32 << 10

// trackMortals reads the sessions with a time to live, until over is closed.
func (x *Expiry) trackMortals(over <-chan struct{}, now clock.Instant, age uint64) error {
	next := uint32(1)
	for next != 0 {
		var keys []string
		x.m.mu.RLock()
		keys, next = x.m.index.mortalAfter(next, mortalStep)
		x.m.mu.RUnlock()
		for _, key := range keys {
			select {
			case <-over:
				return nil
			default:
			}
			group, id, _ := strings.Cut(key, "\x00")
			s, _, err := x.m.Session(group, id)
			if err != nil {
				return err
			}
			if s.GetTtlMs() == 0 {
				continue // It has changed meanwhile, which was noted.
			}
			x.mu.Lock()
			if x.on && x.sessions[key] == nil {
				x.trackSession(key, s, now, idleFor(age, s.GetWrittenAgeMs()))
			}
			x.mu.Unlock()
		}
	}
	return nil
}

// Stop ends tracking: the node does not lead any more.
func (x *Expiry) Stop() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.on = false
	x.sessions = nil
	x.clients = nil
	x.queue = nil
}

// restart is called when the state was replaced, with Machine.mu held.
func (x *Expiry) restart() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.stale = true
}

// note is called after each entry, with Machine.mu held.
func (x *Expiry) note(s *state.State) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !x.on || (len(s.Events) == 0 && !s.Aged) {
		return
	}
	now := x.clock.Now()
	if s.Aged {
		x.age = s.Age
		x.since = now
	}
	for i := range s.Events {
		if ev := s.Events[i].Session; ev != nil {
			x.noteSession(ev, now)
		}
	}
	for _, n := range s.Opened {
		x.trackClient(n, 0, now, 0)
	}
	for _, n := range s.Forgotten {
		if it := x.clients[n]; it != nil {
			x.drop(it)
		}
	}
}

// Next returns what the leader is to propose at now: a step of the age, writers that take the room
// of others, or what is due, as Age and Due say; nil if there is nothing. The age goes first: where
// much expires, something may be due whenever the last proposal has been applied.
func (x *Expiry) Next(now clock.Instant, limit int) *pb.Command {
	if age := x.Age(now); age != nil {
		return &pb.Command{Op: &pb.Command_Age{Age: age}}
	}
	due := x.unconfirmed.due(x.m, now)
	if due == nil {
		due = x.Due(now, limit)
	}
	if due != nil {
		return &pb.Command{Op: &pb.Command_Expire{Expire: due}}
	}
	return nil
}

// Age returns a command that moves the age of the state on; nil if the last one was not
// long ago, or nothing could expire. A leader change loses the step in progress, so a
// new leader takes short steps: TTLs advance even if no leader lasts for a full step.
func (x *Expiry) Age(now clock.Instant) *pb.Age {
	x.mu.Lock()
	defer x.mu.Unlock()
	const longest = state.AgeStepMillis * time.Millisecond
	step := min(max(x.since.Sub(x.began)/tenureSteps, minAgeStep), longest)
	elapsed := now.Sub(x.since)
	if !x.on || x.stale || len(x.queue) == 0 || elapsed < step {
		return nil
	}
	return &pb.Age{IfMs: x.age, AddMs: uint64(min(elapsed, longest).Milliseconds())}
}

func (x *Expiry) noteSession(ev *pb.SessionEvent, now clock.Instant) {
	s := ev.GetSession()
	if s.GetTtlMs() == 0 && len(x.sessions) == 0 {
		return // Most clusters have none, and this is called for each write.
	}
	key := state.PairKey(s.GetGroup(), s.GetId())
	it := x.sessions[key]
	switch {
	case ev.GetDeleted() || s.GetTtlMs() == 0:
		if it != nil {
			x.drop(it)
		}
	case it == nil:
		x.trackSession(key, s, now, 0)
	default:
		it.version = s.GetRevision()
		it.ttl = ttlOf(s)
		it.due = now.Add(it.ttl)
		if it.due < it.at {
			it.at = it.due
			heap.Fix(&x.queue, it.place)
		}
	}
}

func ttlOf(s *pb.Session) time.Duration {
	if s.GetTtlMs() >= uint64(maxTTL/time.Millisecond) {
		return maxTTL
	}
	return time.Duration(s.GetTtlMs()) * time.Millisecond
}

// idleFor is how long something that was written at an age has been idle, at least.
func idleFor(age, written uint64) time.Duration {
	return time.Duration(min(state.IdleMillis(age, written), uint64(maxTTL/time.Millisecond))) * time.Millisecond
}

func (x *Expiry) trackSession(key string, s *pb.Session, now clock.Instant, idleFor time.Duration) {
	it := &idle{key: key, group: s.GetGroup(), id: s.GetId(), version: s.GetRevision(), ttl: ttlOf(s)}
	it.due = now.Add(it.ttl - idleFor)
	it.at = it.due
	x.sessions[key] = it
	heap.Push(&x.queue, it)
}

func (x *Expiry) trackClient(n, seq uint64, now clock.Instant, idleFor time.Duration) {
	it := &idle{client: n, version: seq, ttl: ClientIdle, due: now.Add(ClientIdle - idleFor)}
	it.at = min(it.due, now.Add(clientCheck))
	x.clients[n] = it
	heap.Push(&x.queue, it)
}

func (x *Expiry) drop(it *idle) {
	if it.key != "" {
		delete(x.sessions, it.key)
	} else {
		delete(x.clients, it.client)
	}
	heap.Remove(&x.queue, it.place)
}

// Due returns a command that removes what is due at now, at most limit sessions
// and writers together; nil if nothing is. What is still there some time later
// is returned again, so a proposal that was lost does no harm.
func (x *Expiry) Due(now clock.Instant, limit int) *pb.Expire {
	x.mu.Lock()
	stale := x.on && x.stale
	x.mu.Unlock()
	if stale {
		x.reset(now)
	}
	limit = max(1, min(limit, state.MaxExpire))
	cmd := &pb.Expire{}
	for _, it := range x.comeUp(now, limit) {
		x.decide(it, now, cmd)
	}
	if len(cmd.GetSessions()) == 0 && len(cmd.GetClients()) == 0 {
		return nil
	}
	return cmd
}

// comeUp returns copies of what has to be looked at, and queues it again for
// later.
func (x *Expiry) comeUp(now clock.Instant, limit int) []idle {
	x.mu.Lock()
	defer x.mu.Unlock()
	var out []idle
	for len(x.queue) > 0 && len(out) < limit && x.queue[0].at <= now {
		it := x.queue[0]
		switch {
		case it.key != "" && it.due > now:
			it.at = it.due
		case it.key != "":
			out = append(out, *it)
			it.at = now.Add(expireRetry)
			it.due = it.at
		default:
			out = append(out, *it)
			it.at = min(it.due, now.Add(clientCheck))
			if it.due <= now {
				it.at = now.Add(expireRetry)
			}
		}
		heap.Fix(&x.queue, it.place)
	}
	return out
}

// decide compares what has come up with the state, without mu: the state is
// locked by others while they wait for mu.
func (x *Expiry) decide(it idle, now clock.Instant, cmd *pb.Expire) {
	if it.key == "" {
		x.decideClient(it, now, cmd)
		return
	}
	revision, err := x.m.sessionRevision(it.key)
	switch found := revision != 0; {
	case err != nil:
	case found && revision == it.version:
		cmd.Sessions = append(cmd.Sessions, &pb.Expire_SessionItem{Group: it.group, Id: it.id, IfRevision: it.version})
	case !found:
		x.mu.Lock()
		defer x.mu.Unlock()
		if cur := x.sessions[it.key]; cur != nil && cur.version == it.version {
			x.drop(cur)
		}
	}
	// With another revision, the write has been noted or is about to be.
}

func (x *Expiry) decideClient(it idle, now clock.Instant, cmd *pb.Expire) {
	x.m.mu.RLock()
	w := x.m.state.Clients[it.client]
	var seq uint64
	if w != nil {
		seq = w.HighestSeq
	}
	x.m.mu.RUnlock()
	x.mu.Lock()
	defer x.mu.Unlock()
	cur := x.clients[it.client]
	switch {
	case cur == nil:
	case w == nil:
		x.drop(cur)
	case seq != it.version:
		cur.version = seq
		cur.due = now.Add(ClientIdle)
		cur.at = now.Add(clientCheck)
		heap.Fix(&x.queue, cur.place)
	case it.due <= now:
		cmd.Clients = append(cmd.Clients, &pb.Expire_ClientItem{Client: it.client, IfSeq: seq})
	}
}
