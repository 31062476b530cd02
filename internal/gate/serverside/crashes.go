// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// Each crash of a server counts for all of its requests. One that was lost in two is confined to the
// servers that it has crashed, until it succeeds. Confined requests start in turns, so that the next
// crash shows which of them is the cause. attempts.SuspectRecord has the rules for that.

const (
	// crashGrace is how long after a lost attempt a server may be dead without health checks knowing
	// it. A request that comes in that time is not counted.
	crashGrace = 2 * time.Second
	// restartGrace is how long after a crash a server's next start may still be due.
	restartGrace = 35 * time.Second
	// streamTurn is how long a stream must flow to end its turn.
	streamTurn = 500 * time.Millisecond
	// silentTurn is how long the turn of a request lasts that is not streamed, once it has a slot.
	silentTurn = 2 * time.Second
	// maxTurn is how long a turn lasts if nothing shows that the request has started.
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
	// graceUntil is the end of the latest crashGrace.
	graceUntil time.Time
	// wasDown is set if the health checks have found the server down since it last got a request.
	wasDown bool
	// confined has the digests of the confined requests that it runs.
	confined []string
	// latest is the confined request that has started last, or nil.
	latest *Visit
	// turnEnds is when the next one may start.
	turnEnds time.Time
	load     load
}

// crashFacts is what a visit knows about its part in a crash.
type crashFacts struct {
	// counts is set if the server has got the request, and was not known to have just crashed.
	counts bool
	// earlier is the request's record at that time.
	earlier attempts.SuspectRecord
	// startedAt is when the server got it, or zero.
	startedAt time.Time
	// running is set from then until the visit ends.
	running bool
	// startedLast is set if it was crashes.latest when it ended.
	startedLast bool
	// completed is set if the request has succeeded.
	completed bool
	// moved is exchange.Exchange.Moved at that time.
	moved bool
	// firstOutput and lastOutput are when it had its first and its latest output, or zero.
	firstOutput time.Time
	lastOutput  time.Time
}

// awaitTurn returns when the server may get the request, or a failure if another server must.
func (v *Visit) awaitTurn(ctx context.Context) (failure *protocol.Failure) {
	if v.request.Info.SkipsEngine || v.request.Length == 0 {
		return nil
	}
	isDecided := func() bool {
		v.crash = crashFacts{earlier: v.request.Config.Suspects.Get(v.request.Digest, time.Now())}
		failure = v.checkConfinement()
		return failure != nil || v.tryStart()
	}
	if !isDecided() {
		retry.PollFor(ctx, maxTurnWait, turnPoll, isDecided)
	}
	return failure
}

func (v *Visit) isConfined() bool { return v.crash.earlier.IsConfined() }

// checkConfinement turns a request away that is confined to other servers, unless those are gone. It
// also tells the client's gate if that is about to repeat the cause of a crash.
func (v *Visit) checkConfinement() *protocol.Failure {
	if !v.isConfined() {
		return nil
	}
	cfg := v.request.Config
	record := v.crash.earlier
	isExpected := func(node string) bool {
		return time.Since(record.CrashedAt()) < restartGrace || cfg.Cluster.Expects(v.server.Group, node)
	}
	servers := record.Servers()
	belongsElsewhere := !slices.Contains(servers, cfg.Node) && slices.ContainsFunc(servers, isExpected)

	// A request that only the primary may serve cannot go back. It waits until one of them could take over.
	isBack := func(node string) bool { return slices.Contains(cfg.Cluster.Standbys(v.server.Group), node) }
	if v.placement == nil && slices.ContainsFunc(servers, isBack) {
		belongsElsewhere = false
	}
	if belongsElsewhere || (record.IsCause && v.request.Lost()) {
		const reason = "the request waits for the model server that has crashed with it"
		return protocol.Refuse(protocol.RefusedSuspect+record.Encode(time.Now()), reason)
	}
	return nil
}

// noteStatus records whether the server is down. A turn that is not streamed ends early
// once the server's counters show that the request is not in its queue.
func (c *crashes) noteStatus(status InstanceStatus) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.wasDown = c.wasDown || status.Failed

	showsQueue := status.Steps > 0 && !status.Coarse
	if !showsQueue || !now.Before(c.turnEnds) || c.latest.request.Info.Streams {
		return
	}
	if end := now.Add(silentTurn); status.Queued > 0 || end.Before(c.turnEnds) {
		c.turnEnds = end
	}
}

// tryStart reports whether the server may get the request now, and records it if so.
func (v *Visit) tryStart() bool {
	state := &v.server.crashes
	if v.isConfined() {
		state.noteStatus(v.server.status())
	}

	state.mu.Lock()
	defer state.mu.Unlock()
	now := time.Now()
	if state.load.isFull(now, &v.request.Config.Suspects) {
		return false
	}
	if v.isConfined() {
		if now.Before(state.turnEnds) || slices.Contains(state.confined, v.request.Digest) {
			return false
		}
		state.confined = append(state.confined, v.request.Digest)
		state.latest = v
		state.turnEnds = now.Add(maxTurn)
	}

	if state.wasDown { // this is the next process, however quickly it has started
		state.wasDown = false
		state.graceUntil = time.Time{}
	}
	v.crash.moved = v.request.Moved()
	state.load.enter(now, v.crash.moved)
	v.crash.startedAt = now
	v.crash.running = true
	v.crash.counts = now.After(state.graceUntil)
	return true
}

// noteConfinedOutput ends the turn of a request whose output has flowed for a while.
func (v *Visit) noteConfinedOutput() {
	state := &v.server.crashes
	state.mu.Lock()
	defer state.mu.Unlock()
	if state.latest == v && v.outputTime() >= streamTurn {
		state.turnEnds = time.Time{}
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

// leave takes the visit out of the server's load, and ends its turn.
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
		state.load.forgetPeaks(now)
	}

	if v.isConfined() {
		state.confined = slices.DeleteFunc(state.confined, func(id string) bool { return id == v.request.Digest })
	}
	if state.latest == v {
		state.latest = nil
		state.turnEnds = time.Time{}
		v.crash.startedLast = true
	}
}
