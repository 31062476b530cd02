// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"path/filepath"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func cmdAge(from, add uint64) *pb.Command {
	return &pb.Command{Op: &pb.Command_Age{Age: &pb.Age{IfMs: from, AddMs: add}}}
}

// grow makes the state older by at least some time.
func grow(t tb, m *Machine, d time.Duration) {
	t.Helper()
	end := m.state.Age + uint64(d.Milliseconds())
	for m.state.Age < end {
		must(t, m, cmdAge(m.state.Age, state.AgeStepMillis))
	}
}

// lead does what a leader does at each tick.
func lead(t tb, m *Machine, x *Expiry, now clock.Instant) {
	t.Helper()
	for cmd := x.Next(now, state.MaxExpire); cmd != nil; cmd = x.Next(now, state.MaxExpire) {
		must(t, m, cmd)
	}
}

// TestTheAgeMovesWhileSessionsExpire: whenever something was removed, something else is due.
func TestTheAgeMovesWhileSessionsExpire(t *testing.T) {
	m := newMachine(t)
	c := &clock.Fake{}
	x := NewExpiry(m, c)
	x.Reset(t.Context(), c.Now())
	for range 60 {
		must(t, m, putTTL("s", time.Second))
		c.Advance(time.Second)
		must(t, m, x.Next(c.Now(), state.MaxExpire))
	}
	if m.state.Age < 40_000 {
		t.Errorf("after a minute the state is %d ms old", m.state.Age)
	}
}

func TestAge(t *testing.T) {
	m := newMachine(t)
	must(t, m, cmdAge(0, 700))
	want(t, apply(t, m, cmdAge(0, 700)), codeConflict)
	want(t, apply(t, m, cmdAge(700, state.AgeStepMillis+1)), codeLimit)
	must(t, m, cmdAge(700, state.AgeStepMillis))
	if m.state.Age != 10_700 {
		t.Errorf("age %d", m.state.Age)
	}
	must(
		t,
		m,
		sessions(opPut(&pb.PutRequest{Session: &pb.Session{Group: "g", Id: "a", WrittenAgeMs: 5}})),
		putTTL("b", time.Second),
	)
	a, _, _ := m.Session("g", "a")
	b, _, _ := m.Session("g", "b")
	if a.GetWrittenAgeMs() != 0 || b.GetWrittenAgeMs() != 10_700 {
		t.Errorf("written at %d and %d", a.GetWrittenAgeMs(), b.GetWrittenAgeMs())
	}
}

// TestExpiryOverLeaders: no leader stays for as long as anything has to live.
func TestExpiryOverLeaders(t *testing.T) {
	m := newMachine(t)
	c := &clock.Fake{}
	x := NewExpiry(m, c)
	const term, tick, ttl = 50 * time.Minute, 5 * time.Second, 100 * time.Minute
	w := must(t, m, openClient("idle")).GetClient()
	must(t, m, putTTL("s", ttl))
	sessionGone, writerGone := time.Duration(0), time.Duration(0)
	for writerGone == 0 || sessionGone == 0 {
		if time.Duration(c.Now()) > 3*time.Hour {
			t.Fatalf("after three hours: session gone after %v, writer after %v", sessionGone, writerGone)
		}
		if time.Duration(c.Now())%term == 0 {
			x.Stop()
			x.Reset(t.Context(), c.Now())
		}
		lead(t, m, x, c.Now())
		if _, found, _ := m.Session("g", "s"); !found && sessionGone == 0 {
			sessionGone = time.Duration(c.Now())
		}
		if m.state.Clients[w] == nil && writerGone == 0 {
			writerGone = time.Duration(c.Now())
		}
		c.Advance(tick)
	}
	// A change of the leader costs two steps of the age.
	const late = 2 * 2 * state.AgeStepMillis * time.Millisecond
	if sessionGone < ttl || sessionGone > ttl+late {
		t.Errorf("the session has expired after %v", sessionGone)
	}
	if writerGone < ClientIdle || writerGone > ClientIdle+late {
		t.Errorf("the writer was forgotten after %v", writerGone)
	}
}

// TestExpiryWithShortTerms: a TTL runs out although no leader lasts for a full step of the age.
func TestExpiryWithShortTerms(t *testing.T) {
	const tick, ttl = 500 * time.Millisecond, 30 * time.Second
	for _, term := range []time.Duration{time.Second, 4 * time.Second, 9 * time.Second} {
		m := newMachine(t)
		c := &clock.Fake{}
		x := NewExpiry(m, c)
		must(t, m, putTTL("s", ttl))
		// A term loses at most half of its time, and the first full step does not count.
		const latest = 2 * (ttl + state.AgeStepMillis*time.Millisecond)
		for ; ; c.Advance(tick) {
			now := time.Duration(c.Now())
			if now%term == 0 {
				x.Stop()
				x.Reset(t.Context(), c.Now())
			}
			lead(t, m, x, c.Now())
			_, found, _ := m.Session("g", "s")
			if found && now > latest || !found && now < ttl {
				t.Fatalf("terms of %v: after %v the session exists: %v", term, now, found)
			}
			if !found {
				break
			}
		}
	}
}

// TestAgeStepsGrowWithTenure: a stable leader writes one step every 10 s.
func TestAgeStepsGrowWithTenure(t *testing.T) {
	m := newMachine(t)
	c := &clock.Fake{}
	x := NewExpiry(m, c)
	x.Reset(t.Context(), c.Now())
	must(t, m, putTTL("s", time.Hour))
	for range 300 {
		c.Advance(time.Second)
		if a := x.Age(c.Now()); a != nil {
			if time.Duration(c.Now()) > time.Minute && a.GetAddMs() != state.AgeStepMillis {
				t.Fatalf("a step of %d ms after %v", a.GetAddMs(), time.Duration(c.Now()))
			}
			must(t, m, cmdAge(a.GetIfMs(), a.GetAddMs()))
		}
	}
}

// TestExpiryOverLeadersIsNeverEarly, whatever becomes of the steps of the age: they may
// be applied late, more than once, and under the next leader.
func TestExpiryOverLeadersIsNeverEarly(t *testing.T) {
	m := newMachine(t)
	rapid.Check(t, func(t *rapid.T) {
		c := &clock.Fake{}
		x := NewExpiry(m, c)
		defer x.Stop()
		x.Reset(t.Context(), c.Now())
		written := map[string]clock.Instant{}
		const ttl = 25 * time.Second
		var under []*pb.Age // Proposed, and not applied yet.
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			switch rapid.IntRange(0, 6).Draw(t, "step") {
			case 0:
				id := rapid.SampledFrom(idNames).Draw(t, "id")
				must(t, m, putTTL(id, ttl))
				written[id] = c.Now()
			case 1, 2:
				c.Advance(time.Duration(rapid.IntRange(1, 12).Draw(t, "seconds")) * time.Second)
			case 3:
				x.Stop()
				x.Reset(t.Context(), c.Now())
			case 4:
				if a := x.Age(c.Now()); a != nil {
					under = append(under, a)
				}
			case 5:
				for _, a := range under {
					apply(t, m, &pb.Command{Op: &pb.Command_Age{Age: a}})
				}
				under = nil
			case 6:
				e := x.Due(c.Now(), 10)
				for _, id := range dueIDs(e) {
					if at, known := written[id]; known && c.Now() < at.Add(ttl) {
						t.Fatalf("session %s is due at %v, was written at %v",
							id, time.Duration(c.Now()), time.Duration(at))
					}
				}
				if e != nil {
					must(t, m, cmdExpire(e))
				}
			}
		}
		for _, id := range idNames { // The next run begins with nothing.
			must(t, m, sessions(opDelete(deletion("g", id))))
		}
	})
}

func TestNothingAgesForNothing(t *testing.T) {
	m := newMachine(t)
	c := &clock.Fake{}
	x := NewExpiry(m, c)
	x.Reset(t.Context(), c.Now())
	must(t, m, putTTL("ever", 0))
	c.Advance(time.Hour)
	if a := x.Age(c.Now()); a != nil {
		t.Errorf("nothing can expire, but: %v", a)
	}
	must(t, m, putTTL("s", time.Hour))
	if a := x.Age(c.Now()); a.GetAddMs() != state.AgeStepMillis {
		t.Errorf("age: %v", a)
	}
	x.Stop()
	if a := x.Age(c.Now()); a != nil {
		t.Errorf("a follower measures: %v", a)
	}
}

// TestTheAgeSurvives a restart, a snapshot and a backup, after which nothing is more idle
// than it was in the backup, however old the cluster is.
func TestTheAgeSurvives(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	m := open(t, quiet(path))
	must(t, m, initCluster("c"), openClient(""), putTTL("s", time.Minute))
	grow(t, m, 30*time.Second)
	before := hashOf(t, m)
	closeMachine(t, m)
	m = open(t, quiet(path))
	defer func() { closeMachine(t, m) }()
	if m.state.Age != 30_000 || hashOf(t, m) != before {
		t.Errorf("age %d after a restart", m.state.Age)
	}
	h, data := save(t, m)
	follower := newMachine(t)
	if err := restore(follower, h, data); err != nil || hashOf(t, follower) != before {
		t.Errorf("age %d after a snapshot, %v", follower.state.Age, err)
	}

	old := newMachine(t)
	must(t, old, initCluster("old"), putTTL("s", time.Hour))
	grow(t, old, 48*time.Hour)
	must(t, old, putTTL("s", time.Minute))
	for range 10 {
		must(t, old, put("g", "x", ""))
	}
	c := &clock.Fake{}
	x := NewExpiry(old, c)
	x.Reset(t.Context(), c.Now())
	applied, _ := old.Applied()
	h.Backup, h.Index, h.Term = true, applied+1, 4
	if err := restore(old, h, data); err != nil {
		t.Fatal(err)
	}
	if e := x.Due(c.Now(), 10); e != nil {
		t.Errorf("due just after a restore: %v", e)
	}
	c.Advance(40*time.Second - 1) // It had been idle for 20 s at least.
	if e := x.Due(c.Now(), 10); e != nil {
		t.Errorf("due too early after a restore: %v", e)
	}
	c.Advance(1)
	if got := dueIDs(x.Due(c.Now(), 10)); len(got) != 1 {
		t.Errorf("due: %v", got)
	}
}

// openAll opens writers until there is no room.
func openAll(t tb, m *Machine) {
	t.Helper()
	for len(m.state.Clients) < hastate.MaxClients {
		cmds := make([]*pb.Command, min(4000, hastate.MaxClients-len(m.state.Clients)))
		for i := range cmds {
			cmds[i] = openClient("")
		}
		must(t, m, cmds...)
	}
}

// TestWritersMakeRoom: the one that has been idle for longest goes, on all nodes the
// same, also on one that was started a moment ago.
func TestWritersMakeRoom(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	m := open(t, quiet(path))
	defer func() { closeMachine(t, m) }()
	first := must(t, m, openClient("")).GetClient()
	second := must(t, m, openClient("")).GetClient()
	third := must(t, m, openClient("")).GetClient()
	grow(t, m, 10*time.Second)
	openAll(t, m)
	const enough = (evictMillis + state.AgeStepMillis) * time.Millisecond
	grow(t, m, enough-20*time.Second)
	want(t, apply(t, m, openClient("")), codeLimit)
	grow(t, m, 10*time.Second) // Now the first three may go.
	must(t, m, with(first, 1, 0, put("g", "s", "v")))
	gone := func(n uint64) bool { return m.state.Clients[n] == nil }
	must(t, m, openClient(""))
	if gone(first) || !gone(second) || gone(third) {
		t.Errorf("gone: %v %v %v", gone(first), gone(second), gone(third))
	}
	must(t, m, with(third, 1, 0, put("g", "s", "v"))) // Used again after the look.
	want(t, apply(t, m, openClient("")), codeLimit)
	grow(t, m, 10*time.Second)
	must(t, m, openClient(""), openClient(""))
	if len(m.state.Clients) != hastate.MaxClients {
		t.Errorf("%d writers", len(m.state.Clients))
	}

	h, data := save(t, m)
	other := newMachine(t)
	if err := restore(other, h, data); err != nil {
		t.Fatal(err)
	}
	for range 3 {
		for range 5 {
			must(t, m, openClient(""))
			must(t, other, openClient(""))
		}
		grow(t, m, enough)
		grow(t, other, enough)
	}
	if hashOf(t, m) != hashOf(t, other) {
		t.Error("two nodes have let different writers go")
	}
}

// TestForgottenWritersAreNotTracked: many short-lived ones would fill the memory.
func TestForgottenWritersAreNotTracked(t *testing.T) {
	m := newMachine(t)
	x := NewExpiry(m, &clock.Fake{})
	x.Reset(t.Context(), 0)
	n := must(t, m, openClient("")).GetClient()
	must(t, m, cmdExpire(&pb.Expire{Clients: []*pb.Expire_ClientItem{{Client: n}}}))
	if len(x.clients) != 0 || len(x.queue) != 0 {
		t.Errorf("%d writers are tracked", len(x.clients))
	}
}
