// SPDX-License-Identifier: Apache-2.0

package election

import (
	"fmt"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/exhaustive"
)

// The failsafe model wraps the one in statespace_model_test.go. The first holder may also ask all
// voters for promises, any number of times and also after its lease has expired; each request and
// the response may be late or lost. The storage of one voter at a time may fail until it restarts.
// C may be promoted or demoted once, and B may recover from a lost quorum. Promise makes the
// decisions.

// entryConfig changes whether C votes.
const entryConfig = entryHandover + 1

const (
	doAsk = doRelease + 1 + iota
	doPromise
	doExtend
	doReconfigure
	doRecover
	doFailStorage
)

const nodeB, nodeC = 1, 2

// horizon is the greatest age in ticks at which a lease is revived, and up to which voters count.
const horizon = 4

// voterMemory holds ages in ticks.
type voterMemory struct{ given, closed, started uint8 }

type failsafeState struct {
	state
	voters [nodes]voterMemory
	// asked is 1 + the age of the holder's request, or 0. missing has a bit for each voter that has
	// not promised. askedNew is set if it names the second configuration.
	asked, missing uint8
	askedNew       bool
	// overrunMS is that of the request, and window is the greatest age at which its response
	// counts.
	overrunMS uint16
	window    uint8
	// pastStale is by how many ticks the first lease is older than config.stale.
	pastStale uint8
	// failed is 1 + the voter whose storage has failed, or 0.
	failed uint8
	// recovering is 1 + the ticks since B prepared for a recovery, or 0.
	recovering uint8
}

type failsafeConfig struct {
	config
	// replica is set if C starts without a vote.
	replica, reconfigure, recovery, storage bool
	// bug names the rule that is switched off.
	bug string
}

func reconfigured(n *node, upTo uint8) bool {
	for _, e := range n.log[:upTo] {
		if e.kind == entryConfig {
			return true
		}
	}
	return false
}

// votes reports whether node i is a voter by the log of n.
func (c *failsafeConfig) votes(n *node, i uint8) bool {
	return i != nodeC || c.replica == reconfigured(n, n.n)
}

func (c *failsafeConfig) promise(s *failsafeState, i uint8) *Promise {
	return &Promise{
		GivenAt:     c.then(int(i), s.voters[i].given),
		ClosedAt:    c.then(int(i), s.voters[i].closed),
		ClosedEpoch: 1,
	}
}

// raftStep is an action of the inner model, with the failsafe's guards and effects.
func (c *failsafeConfig) raftStep(s *failsafeState, do step) (bool, string) {
	n, v := &s.node[do.a], &s.voters[do.a]
	switch {
	case do.kind == doTick:
		c.age(s)
	case s.recovering > 0, do.kind == doElect && (!c.votes(n, do.a) || !c.votes(n, do.b)):
		return false, ""
	case do.kind == doReplicate && !c.votes(n, do.b):
		return false, "" // it commits nothing; C catches up with its promotion
	case s.needsFailedStorage(do):
		return false, ""
	case do.kind == doRestart:
		if s.failed == do.a+1 {
			s.failed = 0
		}
		*v = voterMemory{given: c.stale, closed: horizon}
		if c.bug == "a restarted voter revives a lease" {
			v.started = horizon
		}
	case do.kind == doGrant && !n.handover:
		if g, _ := n.group(n.commit, &c.rules); g.vacant {
			break
		}
		if !c.promise(s, do.a).Close(1, c.ttl, c.then(int(do.a), 0)) && c.bug != "the leader ignores its promise" {
			return false, ""
		}
		if c.bug != "a voter promises after proposing a grant" {
			v.closed = 0
		}
	}
	before := reconfigured(s.newestLog(), s.committed)
	ok, broken := c.act(&s.state, do)
	if c.replica && !before && reconfigured(s.newestLog(), s.committed) && c.bug != "a new voter does not wait" {
		s.voters[nodeC].given = 0 // the earliest that it can apply its promotion
	}
	return ok, broken
}

// needsFailedStorage reports whether an action writes to failed storage. What the voter sent before
// the failure may still arrive.
func (s *failsafeState) needsFailedStorage(do step) bool {
	switch do.kind {
	case doElect:
		return s.failed == do.a+1 || s.failed == do.b+1
	case doReplicate, doInstall:
		return s.failed == do.b+1
	case doGrant, doAppendRenewal, doRelease, doReconfigure:
		return s.failed == do.a+1
	}
	return false
}

// ask starts a request. Its response counts until the lease expires or, to revive it, for one tick.
func (c *failsafeConfig) ask(s *failsafeState, revive bool) bool {
	at := int(c.holder - 1)
	age := s.node[at].q + s.pastStale
	lease, now := NewLease("g", 1, c.ttl, c.then(at, age)), c.then(at, 0)
	tick := now.Sub(c.then(at, 1))
	deadline := lease.ValidUntil()
	if revive {
		deadline = now.Add(tick)
	}
	s.window, s.overrunMS = uint8(deadline.Sub(now)/tick), uint16(
		(lease.Overrun(deadline) + time.Millisecond - 1).Milliseconds(),
	)
	if c.bug == "an expired holder asks like a valid one" {
		s.overrunMS = 0
	}
	if c.bug == "a late response counts" {
		s.window = c.stale - 1
	}
	return age <= horizon && now < deadline
}

func (c *failsafeConfig) age(s *failsafeState) {
	if s.node[c.holder-1].q == c.stale {
		s.pastStale = min(s.pastStale+1, horizon+1-c.stale)
	}
	for i, v := range s.voters {
		s.voters[i] = voterMemory{min(v.given+1, c.stale), min(v.closed+1, horizon), min(v.started+1, horizon)}
	}
	for _, age := range []*uint8{&s.asked, &s.recovering} {
		if *age > 0 {
			*age = min(*age+1, c.stale+1)
		}
	}
}

func (c *failsafeConfig) failsafeStep(s *failsafeState, do step) bool {
	at := int(c.holder - 1)
	h, n := &s.node[at], &s.node[do.a]
	switch do.kind {
	case doAsk:
		s.asked, s.missing, s.askedNew = 1, 1<<nodes-1, do.a == 1
		if c.replica != s.askedNew || c.bug == "a majority is enough" {
			s.missing &^= 1 << nodeC
		}
		return c.ask(s, do.b == 1) && (!s.askedNew || reconfigured(s.newestLog(), s.committed))
	case doPromise:
		switch {
		case s.failed == do.a+1 && c.bug == "a voter with failed storage always promises":
		case s.missing&(1<<do.a) == 0,
			reconfigured(n, n.n) != s.askedNew && c.bug != "configurations are not compared",
			s.recovering > 0 && do.a == nodeB && c.bug != "a recovering voter promises",
			!c.promise(s, do.a).Give(
				1,
				time.Duration(s.overrunMS)*time.Millisecond,
				c.then(int(do.a), s.voters[do.a].started),
				c.then(int(do.a), 0),
			):
			return false
		}
		s.voters[do.a].given = 0
		s.missing &^= 1 << do.a
	case doExtend:
		if s.asked == 0 || s.missing != 0 {
			return false
		}
		q := s.asked - 1
		if c.bug == "the holder counts from the response" {
			q = 0
		}
		c.keep(at, h, c.lease(at, h).Renewed(1, c.then(at, q)), q)
		s.asked = 0
	case doReconfigure:
		if !c.reconfigure ||
			s.needsFailedStorage(do) ||
			!n.barrier() ||
			reconfigured(n, n.n) ||
			!c.push(n, entry{kind: entryNoop}) {
			return false
		}
		n.log[n.n-1].kind = entryConfig
	case doRecover:
		s.recovering = max(s.recovering, 1)
		return c.recovery
	case doFailStorage:
		if !c.storage || s.failed != 0 {
			return false
		}
		s.failed = do.a + 1
	}
	return true
}

// tidyFailsafe drops what can no longer affect the first lease.
func (c *failsafeConfig) tidyFailsafe(s *failsafeState) {
	c.tidy(&s.state)
	h := &s.node[c.holder-1]
	ended := h.epoch != 1 || h.over
	if ended || s.asked == 0 || s.asked-1 > s.window {
		s.asked, s.missing, s.askedNew, s.window = 0, 0, false, 0
	}
	if s.missing == 0 {
		s.overrunMS = 0
	}
	if ended || h.q < c.stale {
		s.pastStale = 0
	}
	if ended {
		s.failed = 0 // working storage only allows more
	}
	for i := range s.voters {
		n := &s.node[i]
		if ended { // forgetting only lets the leader grant sooner
			s.voters[i] = voterMemory{c.stale, horizon, horizon}
		} else if n.n == c.entries || !n.leads && n.term == c.terms {
			s.voters[i].given = c.stale // it will propose nothing
		}
	}
}

func (c *failsafeConfig) model() model[failsafeState] {
	start := failsafeState{state: c.begin()}
	steps := append(
		[]step{
			{kind: doAsk},
			{kind: doAsk, a: 1},
			{kind: doAsk, b: 1},
			{kind: doAsk, a: 1, b: 1},
			{kind: doExtend},
			{kind: doRecover},
			{kind: doReconfigure},
			{kind: doReconfigure, a: nodeB},
		},
		all...,
	)
	for i := range uint8(nodes) {
		start.voters[i] = voterMemory{c.stale, horizon, horizon}
		steps = append(steps, step{kind: doPromise, a: i}, step{kind: doFailStorage, a: i})
	}
	next := func(s *failsafeState, emit func(step, *failsafeState, string)) {
		var t failsafeState
		for _, do := range steps {
			t = *s
			var ok bool
			var broken string
			if do.kind < doAsk {
				ok, broken = c.raftStep(&t, do)
			} else {
				ok = c.failsafeStep(&t, do)
			}
			if ok {
				c.tidyFailsafe(&t)
				emit(do, &t, c.wanted(broken))
			}
		}
	}
	tell := func(do step, s *failsafeState) string {
		if do.kind < doAsk {
			return c.tell(do, &s.state)
		}
		return []string{
			"the holder asks for promises",
			name(do.a) + " promises",
			"the holder extends its lease",
			name(do.a) + " changes the vote of C",
			"B begins a recovery",
			"the storage of " + name(do.a) + " fails",
		}[do.kind-doAsk]
	}
	return model[failsafeState]{start: start, next: next, check: c.checkFailsafe, tell: tell}
}

func (c *failsafeConfig) checkFailsafe(s *failsafeState) string {
	at := int(c.holder - 1)
	g, _ := s.newestLog().group(s.committed, &c.rules)
	recovered := s.recovering > 0 && c.then(nodeB, 0) > c.then(nodeB, s.recovering-1).Add(WaiterTTL(c.ttl))
	if h := &s.node[at]; (recovered || g.epoch > h.epoch) && c.valid(at, c.lease(at, h)) {
		return fmt.Sprintf("G1: the lease of epoch %d is valid after the group has moved on", h.epoch)
	}
	return c.wanted(c.check(&s.state))
}

// failsafeConfigs have B, whose clock is slow, as the holder.
func failsafeConfigs() map[string]failsafeConfig {
	base := func(terms, entries, renewals, restarts uint8) config {
		return short("", func(c *config) {
			c.rate, c.holder, c.candidates = [nodes]int64{101, 99, 101}, 2, 1
			c.terms, c.entries, c.renewals, c.restarts = terms, entries, renewals, restarts
		})
	}
	return map[string]failsafeConfig{
		"election":                       {config: base(2, 3, 0, 0)},
		"renewal":                        {config: base(1, 3, 1, 0)},
		"restart":                        {config: base(2, 3, 0, 1)},
		"promotion":                      {config: base(2, 4, 0, 0), reconfigure: true, replica: true},
		"demotion":                       {config: base(2, 3, 0, 0), reconfigure: true},
		"recovery":                       {config: base(1, 2, 0, 0), recovery: true},
		"failed storage":                 {config: base(2, 3, 0, 0), storage: true},
		"failed storage and a restart":   {config: base(1, 2, 0, 1), storage: true},
		"failed storage and a promotion": {config: base(1, 3, 0, 0), storage: true, reconfigure: true, replica: true},
	}
}

func TestStateSpace_Failsafe(t *testing.T) {
	for name, c := range failsafeConfigs() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if exhaustive.Enabled() {
				c.renewals = 1
			}
			hold(t, c.model(), 8_000_000)
		})
	}
}

func TestStateSpace_FailsafeMutantsRefuted(t *testing.T) {
	const forgetful = "a restarted voter forgets its promise"
	for bug, in := range map[string]string{
		"the leader ignores its promise":              "election",
		"a voter promises after proposing a grant":    "election",
		"a majority is enough":                        "election",
		"a late response counts":                      "election",
		"a voter with failed storage always promises": "failed storage",
		"an expired holder asks like a valid one":     "election",
		"the holder counts from the response":         "election",
		"a restarted voter revives a lease":           "restart",
		forgetful:                                     "restart",
		"a new voter does not wait":                   "promotion",
		"configurations are not compared":             "promotion",
		"a recovering voter promises":                 "recovery",
	} {
		t.Run(bug, func(t *testing.T) {
			c := failsafeConfigs()[in]
			c.bug, c.only, c.rules.restartOld = bug, "G1", bug == forgetful
			refute(t, explore(c.model(), 3_000_000), "G1")
		})
	}
}
