// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/attempts"
)

// Each crash of a server counts for all of its requests. One that was there for two is a suspect, and
// suspects start one at a time. If the server then crashes in a suspect's turn, that one is the cause.
// attempts.SuspectRecord has the rules for that.

const (
	// crashGrace is how long after a lost attempt a server may be dead without health checks knowing
	// it. A request that comes in that time is not counted.
	crashGrace = 2 * time.Second
	// streamTurn is how long a suspect's stream must flow to end its turn.
	streamTurn = 500 * time.Millisecond
	// silentTurn is how long the turn of a suspect lasts that is not streamed, once it has a slot.
	silentTurn = 2 * time.Second
	// maxTurn is how long a turn lasts if nothing shows that the suspect has started.
	maxTurn = time.Minute
	// maxTurnWait is after how long a request starts without waiting for turns.
	maxTurnWait = 5 * time.Minute
	// turnPoll is how often a waiting request checks the turns.
	turnPoll = 50 * time.Millisecond
)

// crashes is what a server's gate needs to find the request that crashes it.
type crashes struct {
	// mu guards the fields below.
	mu sync.Mutex
	// unfinished counts the requests that have left the server without succeeding.
	unfinished uint64
	// graceUntil is the end of the latest crashGrace.
	graceUntil time.Time
	// wasDown is set if the health checks have found the server down since it last got a request.
	wasDown bool
	// isBroken is set while it is ejected for its answers. Its node may then kill it, and the requests
	// that came meanwhile are not the cause.
	isBroken bool
	// inTurn is the suspect that has started last, until it has ended its turn. It may be nil.
	inTurn *Visit
	// startedAt is the earliest time at which that one can have left the server's queue.
	startedAt time.Time
	// showsQueue is set if the server reports its queue.
	showsQueue bool
	// waiting counts the suspects that wait for their turn.
	waiting int
	// full is set if the server has had a queue while they waited. Other requests then wait for their turns.
	full bool
	load load
}

// crashFacts is what a visit knows about its part in a crash.
type crashFacts struct {
	// counts is set if the server has got the request, and was not known to be broken or to have
	// just crashed.
	counts bool
	// earlier is the request's record at that time.
	earlier attempts.SuspectRecord
	// startedAt is when the server got it, or zero.
	startedAt time.Time
	// running is set from then until the visit ends.
	running bool
	// completed is set if the request has succeeded.
	completed bool
	// moved is exchange.Exchange.Moved at that time.
	moved bool
	// unfinishedBefore is crashes.unfinished at that time.
	unfinishedBefore uint64
	// firstOutput and lastOutput are when it had its first and its latest output, or zero.
	firstOutput time.Time
	lastOutput  time.Time
	// endedInTurn is set if the visit has ended before its turn did.
	endedInTurn bool
}

// awaitTurn returns when the server may get the request.
func (v *Visit) awaitTurn(ctx context.Context) {
	if v.request.Info.SkipsEngine || v.request.Length == 0 {
		return
	}
	v.crash = crashFacts{earlier: v.request.Config.Suspects.Get(v.request.Digest, time.Now())}
	if v.isSuspect() {
		v.server.crashes.addWaiting(1)
		defer v.server.crashes.addWaiting(-1)
	}
	if !v.tryStart() {
		retry.PollFor(ctx, maxTurnWait, turnPoll, v.tryStart)
	}
}

func (v *Visit) isSuspect() bool { return v.crash.earlier.Level() != attempts.Clear }

func (c *crashes) addWaiting(change int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waiting += change
}

// noteStatus records whether the server is down or broken, and has a queue. The suspect may be in that.
func (c *crashes) noteStatus(status InstanceStatus) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.wasDown = c.wasDown || status.Failed
	c.isBroken = status.Suspicion.Wrong != ""
	c.showsQueue = status.Steps > 0 && !status.Coarse
	if status.Queued > 0 && c.whoseTurn(now) != nil {
		c.startedAt = now
	}
	c.full = c.full || (status.Queued > 0 && c.waiting > 0)
}

// whoseTurn returns the suspect whose turn it is, or nil. The caller holds mu.
func (c *crashes) whoseTurn(now time.Time) *Visit {
	length := maxTurn
	if c.inTurn != nil && !c.inTurn.request.Info.Streams && c.showsQueue {
		length = silentTurn
	}
	if now.Sub(c.startedAt) >= length {
		c.inTurn = nil
	}
	return c.inTurn
}

// tryStart reports whether the server may get the request now, and records it if so.
func (v *Visit) tryStart() bool {
	state := &v.server.crashes
	if v.isSuspect() {
		state.noteStatus(v.server.status())
	}

	state.mu.Lock()
	defer state.mu.Unlock()
	now := time.Now()
	if state.waiting == 0 && state.whoseTurn(now) == nil {
		state.full = false
	}
	switch {
	case state.load.isFull(now, &v.request.Config.Suspects):
		return false
	case v.isSuspect() && state.whoseTurn(now) == nil:
		state.inTurn = v
		state.startedAt = now
	case v.isSuspect(), state.full:
		return false
	}

	if state.wasDown { // this is the next process, however quickly it has started
		state.wasDown = false
		state.graceUntil = time.Time{}
	}
	v.crash.moved = v.request.Moved()
	state.load.enter(now, v.crash.moved)
	v.crash.startedAt = now
	v.crash.running = true
	v.crash.counts = now.After(state.graceUntil) && !state.isBroken
	v.crash.unfinishedBefore = state.unfinished
	return true
}

// isAlone is attempts.Crash.Alone. Probes and requests that have succeeded meanwhile do not count. The
// caller holds mu.
func (v *Visit) isAlone() bool {
	state := &v.server.crashes
	failedSince := state.unfinished - v.crash.unfinishedBefore
	return uint64(state.load.running)+failedSince == 1 // the visit itself is in one of them
}

// noteSuspectOutput ends the turn of a suspect whose output has flowed for a while.
func (v *Visit) noteSuspectOutput() {
	if v.outputTime() >= streamTurn {
		v.endTurn()
	}
}

func (v *Visit) outputTime() time.Duration { return v.crash.lastOutput.Sub(v.crash.firstOutput) }

// hasJustBegun is attempts.Crash.New. A stream goes by its output, because a server may need seconds
// to report that its engine has died.
func (v *Visit) hasJustBegun(now time.Time) bool {
	if v.request.Info.Streams {
		return v.outputTime() < silentTurn
	}
	return now.Sub(v.crash.startedAt) < silentTurn
}

// leave takes the visit out of the server's load.
func (v *Visit) leave() {
	if !v.crash.running {
		return
	}
	v.crash.running = false
	state := &v.server.crashes
	state.mu.Lock()
	defer state.mu.Unlock()
	now := time.Now()
	state.load.leave(now, v.crash.moved)
	if !v.crash.completed {
		state.unfinished++
		state.load.forgetPeaks(now)
	}
}

// endTurn lets the next suspect start, and reports whether it was still the visit's turn.
func (v *Visit) endTurn() bool {
	if !v.isSuspect() {
		return false
	}
	state := &v.server.crashes
	state.mu.Lock()
	defer state.mu.Unlock()
	if state.whoseTurn(time.Now()) != v {
		return false
	}
	state.inTurn = nil
	return true
}
