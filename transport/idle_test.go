// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/testutil/faultnet"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// leading is a leader with one follower, whose Raft does what it does while nothing happens.
type leading struct {
	t        *testing.T
	net      *faultnet.Network
	a        *Transport
	raft     *fakeRaft
	pipeline raft.AppendPipeline
	calls    atomic.Int64 // that have returned
}

// lead begins to lead in term 5. Entry 7 is the newest, and was the last to be stored.
func lead(t *testing.T, heartbeat time.Duration, options ...func(*Options)) *leading {
	t.Helper()
	m := newMesh()
	l := &leading{t: t, net: faultnet.New(), raft: &fakeRaft{state: raft.Leader, term: 5}}
	l.a = m.add(t, "n1", func(o *Options) {
		o.Fault, o.Heartbeat = l.net, heartbeat
		for _, set := range options {
			set(o)
		}
	})
	l.raft.bind(l.a)
	answer(t, m.add(t, "n2", nil), accept)
	l.a.stored(7)
	l.pipeline = openPipeline(t, l.a)
	return l
}

// append sends entries up to 7, and says how far the log is committed. It returns when Raft would
// get its call back.
func (l *leading) append(entries int, commit uint64) error {
	r := appendOf("n1", 5, 7-uint64(entries), entries)
	r.LeaderCommitIndex = commit
	_, err := l.pipeline.AppendEntries(r, &raft.AppendEntriesResponse{})
	return err
}

// idle appends what is no news over and over, as Raft does, until the test ends.
func (l *leading) idle() {
	var wg sync.WaitGroup
	stop := make(chan struct{})
	wg.Go(func() {
		for l.append(0, 7) == nil {
			l.calls.Add(1)
		}
	})
	wg.Go(func() {
		for {
			select {
			case <-l.pipeline.Consumer():
			case <-stop:
				return
			}
		}
	})
	l.t.Cleanup(func() {
		_ = l.pipeline.Close()
		close(stop)
		wg.Wait()
	})
}

// sent waits until so many more messages of a kind have gone out.
func (l *leading) sent(kind string, more uint64) {
	l.t.Helper()
	before := l.net.Sent("n1", "n2", kind)
	wait.Until(l.t, long, func() error {
		if now := l.net.Sent("n1", "n2", kind); now < before+more {
			return fmt.Errorf("%d of %d messages of the kind %s were sent", now-before, more, kind)
		}
		return nil
	})
}

// kept waits until the follower has entry 7 and a call of Raft's is here.
func (l *leading) kept() {
	l.t.Helper()
	p, _ := l.pipeline.(*pipeline)
	wait.Until(l.t, long, func() error {
		if p.has.Load() != 7 {
			return errors.New("the follower has not answered")
		}
		if p.call.TryLock() {
			p.call.Unlock()
			return errors.New("no call is here")
		}
		return nil
	})
}

func returns(t *testing.T, what string, call func() error) error {
	t.Helper()
	done := make(chan error, 1)
	go func() { done <- call() }()
	select {
	case err := <-done:
		return err
	case <-time.After(long):
		t.Fatalf("%s does not return", what)
		return nil
	}
}

// answered waits until the follower is known to have entry 7.
func (l *leading) answered() {
	l.t.Helper()
	select {
	case <-l.pipeline.Consumer():
	case <-time.After(long):
		l.t.Fatal("no answer came")
	}
}

// While nothing happens a call of Raft's stays here, and the follower hears from its leader
// all the same.
func TestIdle_OneCallManyAppends(t *testing.T) {
	l := lead(t, quietFraction*10*time.Millisecond)
	l.idle()
	l.sent(KindPipeline, 2)
	calls := l.calls.Load()
	l.sent(KindPipeline, maxQuiet/2)
	if more := l.calls.Load() - calls; more > 2 {
		t.Errorf("%d calls returned meanwhile", more)
	}
}

// A call is kept for minutes here, unless there may be something to say.
func TestIdle_CallsReturn(t *testing.T) {
	for name, c := range map[string]struct {
		entries int
		commit  uint64
		silent  bool
		then    func(*leading)
	}{
		"an entry was stored":         {commit: 7, then: func(l *leading) { l.a.stored(8) }},
		"leadership is handed over":   {commit: 7, then: func(l *leading) { l.a.KeepNothing(time.Hour) }},
		"it does not lead any more":   {commit: 7, then: func(l *leading) { l.raft.set(raft.Follower, 5) }},
		"a commit is not known":       {commit: 6},
		"the follower has no entry 7": {entries: 1, commit: 7, silent: true},
	} {
		t.Run(name, func(t *testing.T) {
			l := lead(t, time.Hour)
			if c.silent {
				l.a.stored(7) // not alone: see keep
				held := l.net.HoldResponses("n1", "n2", KindPipeline)
				t.Cleanup(held.Release)
			}
			kept := make(chan error, 1)
			go func() {
				err := l.append(c.entries, c.commit)
				if !c.silent && err == nil {
					l.answered()
					err = l.append(0, c.commit)
				}
				kept <- err
			}()
			if c.then != nil {
				l.kept()
				c.then(l)
			}
			select {
			case <-kept:
			case <-time.After(long):
				t.Fatal("the call does not return")
			}
			if c.then != nil {
				_ = returns(t, "the next call", func() error { return l.append(0, 7) })
			}
		})
	}
}

// Heartbeats stay here while appends are answered, until evidence is wanted.
func TestIdle_HeartbeatsWait(t *testing.T) {
	l := lead(t, long, func(o *Options) { o.Quiet = 50 * time.Millisecond })
	l.idle()
	l.sent(KindPipeline, 2)
	done := make(chan error, 1)
	go func() { done <- l.a.AppendEntries("n2", "n2", heartbeatOf("n1", 5), &raft.AppendEntriesResponse{}) }()
	l.sent(KindPipeline, 4)
	if n := l.net.Sent("n1", "n2", KindHeartbeat); n > 1 { // one if the machine was too busy for appends
		t.Errorf("%d heartbeats were sent", n)
	}
	t0 := l.a.opts.Clock.Now()
	l.a.AskNow()
	if err := returns(t, "the heartbeat", func() error { return <-done }); err != nil {
		t.Fatal(err)
	}
	at, ok := l.a.QuorumSentAt(5, []raft.ServerID{"n1", "n2"})
	if at < t0 { // the machine was too busy for appends, so that the heartbeat had gone: Raft's next one
		err := returns(t, "the next heartbeat", func() error {
			return l.a.AppendEntries("n2", "n2", heartbeatOf("n1", 5), &raft.AppendEntriesResponse{})
		})
		if err != nil {
			t.Fatal(err)
		}
		at, ok = l.a.QuorumSentAt(5, []raft.ServerID{"n1", "n2"})
	}
	if !ok || at < t0 {
		t.Errorf("evidence is of %d, %v, it was wanted at %d", at, ok, t0)
	}
}

// A heartbeat that takes over is there before the leader gives up, whatever the moment of the last
// append.
func TestIdle_HeartbeatsInTime(t *testing.T) {
	for _, p := range election.Profiles() {
		if longest := p.Quiet * (trusted + grace) / 8; longest >= p.LeaderLease*9/10 {
			t.Errorf("%s: %v, and the leader gives up after %v", p.Name, longest, p.LeaderLease)
		}
		for left := time.Duration(0); left <= p.Quiet*trusted/8; left += time.Millisecond {
			if wait := heartbeatIn(left, p.Quiet); wait < left || wait > left+p.Quiet*grace/8 {
				t.Errorf("%s: %v for one that is due in %v", p.Name, wait, left)
			}
		}
	}
}

// A follower that does not answer appends, or refuses them, gets heartbeats.
func TestIdle_HeartbeatsTakeOver(t *testing.T) {
	t.Run("no answers", func(t *testing.T) {
		l := lead(t, long, func(o *Options) { o.Quiet = 10 * time.Millisecond })
		l.idle()
		l.sent(KindPipeline, 2)
		held := l.net.HoldResponses("n1", "n2", KindPipeline)
		defer held.Release()
		err := returns(t, "the heartbeat", func() error {
			return l.a.AppendEntries("n2", "n2", heartbeatOf("n1", 5), &raft.AppendEntriesResponse{})
		})
		if err != nil {
			t.Fatal(err)
		}
	})
	t.Run("refused", func(t *testing.T) {
		m := newMesh()
		a := m.add(t, "n1", func(o *Options) { o.Heartbeat = time.Hour })
		answer(t, m.add(t, "n2", nil), func(rpc raft.RPC) {
			r, _ := rpc.Command.(*raft.AppendEntriesRequest)
			rpc.Respond(&raft.AppendEntriesResponse{Term: r.Term, Success: isHeartbeat(r)}, nil)
		})
		for _, r := range []*raft.AppendEntriesRequest{
			appendOf("n1", 5, 7, 1), heartbeatOf("n1", 5), heartbeatOf("n1", 5),
		} {
			err := returns(t, "the call", func() error {
				return a.AppendEntries("n2", "n2", r, &raft.AppendEntriesResponse{})
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	})
}

// An entry that goes out while an append is due is that append.
func TestIdle_EntryIsTheAppend(t *testing.T) {
	l := lead(t, quietFraction*40*time.Millisecond)
	l.idle()
	l.kept()
	p, _ := l.pipeline.(*pipeline)
	clock, quiet := l.a.opts.Clock, l.a.opts.Quiet
	p.send.Lock()
	due := clock.Now().Add(2 * quiet)
	wait.Until(t, long, func() error { // its timer ends meanwhile, and it waits for send
		if clock.Now() < due {
			return errors.New("too soon")
		}
		return nil
	})
	sent := clock.Now()
	p.told.at = sent
	p.send.Unlock()
	wait.Until(t, long, func() error {
		p.send.Lock()
		defer p.send.Unlock()
		if p.told.at == sent {
			return errors.New("nothing was sent")
		}
		if after := p.told.at.Sub(sent); after < quiet/4 {
			t.Fatalf("the next append came %v after the entry", after)
		}
		return nil
	})
}
