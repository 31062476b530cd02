// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
)

// What a leader says while nothing happens.
//
// Raft calls for each peer with an append that says what the last one said (at --profile lan every
// 10 to 20 ms, its CommitTimeout), and with a heartbeat every tenth of the heartbeat timeout, or up
// to twice that. Each wakes a processor here and one there. So the calls are kept here for as long
// as they would say nothing new. Meanwhile one empty append goes to each peer per quiet time, to
// all at the same instants; a heartbeat goes out when such an append has had no answer soon after
// the next one, and at once when AskNow wants evidence. The same appends tell of commits that
// nobody waits for elsewhere, as those of renewed leases are.
//
// A follower hears as much as Raft's own heartbeats would tell it, and of the two
// connections one is enough: when the one of the appends is dead, heartbeats take over
// before the leader or the follower would give up (trusted and grace).

const (
	// quietFraction of a heartbeat timeout is the quiet time if the options have none: the longest
	// time between two appends to a follower that answers. Raft's heartbeats are up to a fifth
	// apart.
	quietFraction = 4
	// trusted is for how many eighths of a quiet time an accepted append stands for a living
	// connection, and grace how many more a heartbeat may wait for a common instant. Their sum must
	// be less than a leader lease: see Profile.Quiet.
	trusted, grace = 12, 5
	// maxQuiet is how many quiet times a call of Raft's is kept at most.
	maxQuiet = 24
)

// logEnd is the newest entry of this node's log, as far as the transport has been told.
type logEnd struct {
	mu sync.Mutex
	// index is 0 until something was stored. Guarded by mu.
	index uint64
	// at is when that entry was stored. Guarded by mu.
	at clock.Instant
	// alone: none had been stored for a quiet time before. Guarded by mu.
	alone bool
	// keepNothingUntil: see KeepNothing. Guarded by mu.
	keepNothingUntil clock.Instant
	// news is closed and replaced at every change. Guarded by mu.
	news chan struct{}
}

func (e *logEnd) change(f func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	f()
	close(e.news)
	e.news = make(chan struct{})
}

// get returns the index, 0 if nothing is to be kept now, and a channel that is closed at the
// next change.
func (e *logEnd) get(now clock.Instant) (uint64, <-chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if now < e.keepNothingUntil {
		return 0, e.news
	}
	return e.index, e.news
}

// stored notes that the log of this node ends with a new entry now.
func (t *Transport) stored(index uint64) {
	now := t.opts.Clock.Now()
	e := &t.logEnd
	e.change(func() {
		e.alone = now.Sub(e.at) > t.opts.Quiet
		e.at = now
		e.index = index
	})
}

// isAlone reports whether the newest entry came after a time without any.
func (e *logEnd) isAlone() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.alone
}

// KeepNothing gives Raft its calls back at once for some time. It is to be called before leadership
// is handed over: Raft then sends until it has seen the answer to the newest entry, and gives up
// after an election timeout.
func (t *Transport) KeepNothing(d time.Duration) {
	until := t.opts.Clock.Now().Add(d)
	t.logEnd.change(func() { t.logEnd.keepNothingUntil = until })
}

// keep keeps a call of Raft's that says nothing new, while a follower has all entries and knows
// what matters of their commits, and sends what has to be sent meanwhile. It returns when there
// may be something to say, after maxQuiet, or when the pipeline has ended. Called with send
// held, which others may have while it waits.
func (l *pipeline) keep(args *raft.AppendEntriesRequest) {
	// After a command that came alone Raft would only wake up to see whether it is committed.
	// Of commands the node tells, so that until the next common instant it can have its answer
	// here. Of Raft's own entries it does not.
	patient := len(args.Entries) > 0 && l.p.t.logEnd.isAlone() &&
		!slices.ContainsFunc(args.Entries, func(e *raft.Log) bool { return e.Type != raft.LogCommand })
	for range maxQuiet {
		// The channels before the look: what comes between the two is not missed.
		tell, news := l.p.t.commits.announced()
		end, stored := l.p.t.logEnd.get(l.p.t.opts.Clock.Now())
		if end == 0 || end != l.told.last || !l.p.t.opts.Serving() || l.tellCommit(tell) != nil {
			return
		}
		_, idle := l.p.t.commits.idle(end, l.told.commit)
		if !patient && (!idle || l.has.Load() < end) {
			return
		}
		// What was sent just now is as good as what would be due at the next instant.
		sent := l.p.t.opts.Clock.Now().Sub(l.told.at)
		timer := time.NewTimer(clock.AfterAligned(max(l.p.t.opts.Quiet/4-sent, 0), l.p.t.opts.Quiet))
		due, over := false, false
		l.send.Unlock()
		select {
		case <-timer.C:
			due = true
		case <-news:
		case <-stored:
			over = true
		case <-l.ctx.Done():
			over = true
		}
		timer.Stop()
		l.send.Lock()
		if over {
			return
		}
		// What was sent while the timer ended, an entry mostly, is the append that was due.
		if !due || l.p.t.opts.Clock.Now().Sub(l.told.at) < l.p.t.opts.Quiet/4 {
			continue
		}
		patient = false
		if newest, _ := l.p.t.commits.idle(end, l.told.commit); l.append(nil, newest, nil) != nil {
			return // the pipeline is poisoned: Raft's next call gets the reason
		}
	}
}

// asked is since when evidence is wanted: see AskNow.
type asked struct {
	mu   sync.Mutex
	at   clock.Instant // guarded by mu
	news chan struct{} // guarded by mu; closed and replaced at every change
}

func (a *asked) get() (clock.Instant, <-chan struct{}) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.at, a.news
}

// AskNow makes the heartbeats that are kept here go out, but to peers that have answered what was
// sent after this call. Raft sends those that are not here when VerifyLeader is called.
func (t *Transport) AskNow() {
	now := t.opts.Clock.Now()
	t.asked.mu.Lock()
	defer t.asked.mu.Unlock()
	t.asked.at = now
	close(t.asked.news)
	t.asked.news = make(chan struct{})
}

// heartbeatIn is when to look whether a heartbeat is due that is not for left: at a common instant,
// if one comes in time.
func heartbeatIn(left, quiet time.Duration) time.Duration {
	return min(clock.AfterAligned(left, quiet), left+quiet*grace/8)
}

// awaitDue waits until a heartbeat of a term to a peer is due. The error is why it never will be.
func (p *peer) awaitDue(term uint64) error {
	ctx, end := p.t.watch.lead(p.ctx, term)
	defer end()
	for ctx.Err() == nil {
		wanted, news := p.t.asked.get()
		answered, accepted := p.t.evidence.inTerm(p.id, term)
		// What was sent at the last common instant has until the next one for its answer.
		left := accepted.Add(p.t.opts.Quiet * trusted / 8).Sub(p.t.opts.Clock.Now())
		if accepted == 0 || answered < wanted || left <= 0 {
			return nil
		}
		timer := time.NewTimer(heartbeatIn(left, p.t.opts.Quiet))
		select {
		case <-timer.C:
		case <-news:
		case <-ctx.Done():
		}
		timer.Stop()
	}
	return context.Cause(ctx)
}
