// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"time"

	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// raceRetry is the time between two tries to start a hedge.
const raceRetry = 250 * time.Millisecond

// hedge races the first attempt of a request whose host is silent or whose server has stalled or
// passes it over. It gets as far as the first output of a response. If the first attempt has delivered
// none by then, the first is canceled, and the request's usual retry finds the response already there.
type hedge struct {
	// call is the hedge's own. Its parent is the client's call.
	call *call
	// first is the attempt that it races.
	first *exchange.Attempt
	// waitingSince identifies the wait that first was in when the race began.
	waitingSince int64
	// stream is the one that the client's call had when the race began, or nil.
	stream *resumable
	// cause is what is wrong with the first attempt.
	cause error
	// mayWait lets the hedge queue, with priority, when all servers are full.
	mayWait bool

	ctx    context.Context
	cancel context.CancelFunc
	// won is unbuffered. A send on it hands call over to the request's goroutine.
	won chan struct{}
	// lost is closed if the hedge ends in any other way.
	lost chan struct{}
}

// movedError cancels an attempt that has lost a race. Like any move, that does not count as a lost
// server.
type movedError struct{ error }

// Is makes errors.Is treat the error as exchange.ErrMoved.
func (movedError) Is(target error) bool { return target == exchange.ErrMoved }

// racing reports whether a hedge may still win. The caller holds mu.
func (c *call) racing() bool {
	if c.hedge == nil {
		return false
	}
	select {
	case <-c.hedge.lost:
		return false
	default:
		return true
	}
}

// isRacedBy reports whether a running attempt is the request's hedge.
func (c *call) isRacedBy(attempt *exchange.Attempt) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return attempt != c.attempt
}

// lockWithStream locks the call and its stream, and returns the stream, which may be nil.
func (c *call) lockWithStream() (_ *resumable, unlock func()) {
	for {
		c.mu.Lock()
		stream := c.stream
		if stream == nil {
			return nil, c.mu.Unlock
		}

		// The stream's lock must be taken first. Start over if the stream changes meanwhile.
		c.mu.Unlock()
		stream.mu.Lock()
		c.mu.Lock()
		unlockBoth := func() {
			c.mu.Unlock()
			stream.mu.Unlock()
		}
		if c.stream == stream {
			return stream, unlockBoth
		}
		unlockBoth()
	}
}

// stillWaiting reports whether attempt is the request's current one, and is still in the same wait
// for its server. since is the attempt's WaitingSince when that wait was observed, which is 0 if it
// was not waiting. The caller holds the locks of lockWithStream.
func (c *call) stillWaiting(attempt *exchange.Attempt, since int64) bool {
	// Another attempt can take over only before the response, or in a stream that is being read.
	replaceable := (c.stream != nil && c.stream.active) || !c.Answered.Load()
	if !replaceable || attempt != c.attempt || !attempt.Active() {
		return false
	}
	return since != 0 && attempt.WaitingSince() == since
}

// escape moves a stream away from a server that is to continue it, and has not responded yet. Such
// an attempt cannot be raced: the stream is between two servers, or it is the hedge itself.
// It does so once, because the stream's own prompt may be what stalls each server. escape reports
// whether it has canceled the attempt.
func (c *call) escape(attempt *exchange.Attempt, cause error, terms raceTerms) bool {
	stream, unlock := c.lockWithStream()
	defer unlock()
	if stream == nil || !attempt.Active() || attempt.WaitingSince() == 0 || c.escaped {
		return false
	}
	if attempt == c.attempt && stream.active {
		return false
	}
	mayHaveStalledBoth := attempt != c.attempt && errors.Is(cause, exchange.ErrStalled) && !stream.splicer.Delivered()
	if mayHaveStalledBoth || !terms.mayWait || !terms.canContinue(c.Exchange, stream.model) {
		return false
	}
	c.escaped = true
	attempt.Cancel(movedError{cause})
	return true
}

// newHedge returns a hedge that races first, or nil if the request may have none
// now. cause is what is wrong with first. The caller runs the hedge.
func (g *Gate) newHedge(first *exchange.Attempt, now time.Time, cause error, mayWait bool) *hedge {
	parent := callOf(first.Request)
	since := first.WaitingSince()
	stream, unlock := parent.lockWithStream()
	defer unlock()

	// A request has one hedge at a time, with a pause between two.
	if parent.hedge != nil || now.Before(parent.nextRace) {
		return nil
	}
	// A hedge may be lost too, so the request needs a retry to spare.
	if parent.allowance().LastTry() || !parent.stillWaiting(first, since) {
		return nil
	}

	// A stream that has all of its output needs no server: the gate writes the closing events.
	if stream != nil && stream.splicer.Finished() {
		leave(first, stream, cause)
		return nil
	}
	if parent.needsSingleCopy(first, cause) {
		if !parent.escaped {
			parent.escaped = true
			leave(first, stream, cause)
		}
		return nil
	}

	hedge := &hedge{
		call:         parent.fork(g.cfg.Node),
		first:        first,
		waitingSince: since,
		stream:       stream,
		cause:        cause,
		mayWait:      mayWait,
		won:          make(chan struct{}),
		lost:         make(chan struct{}),
	}
	hedge.ctx, hedge.cancel = context.WithCancel(parent.out.Context())
	parent.hedge = hedge
	parent.nextRace = now.Add(raceRetry)
	return hedge
}

// needsSingleCopy reports whether an attempt may still crash its server, and a hedge another one. A
// silent host is likely to be lost anyway.
func (c *call) needsSingleCopy(first *exchange.Attempt, cause error) bool {
	return c.allowance().MayBeConfined() && first.Outputs() == 0 && errors.Is(cause, exchange.ErrStalled)
}

// leave cancels an attempt, so that its request continues elsewhere. stream may be nil. The caller holds
// the locks of lockWithStream.
func leave(attempt *exchange.Attempt, stream *resumable, cause error) {
	if stream != nil {
		stream.active = false // this server's output must not reach the client anymore
	}
	attempt.Cancel(movedError{cause})
}

// fork returns the call for a hedge that races the current one. It shares the request
// body, and has its own copy of what an attempt changes. self is this node. The caller holds the
// locks of lockWithStream.
func (c *call) fork(self string) *call {
	child := &call{
		Exchange:      c.Copy(),
		gate:          c.gate,
		out:           c.out,
		resendAllowed: c.resendAllowed,
		alternatives:  &alternatives{failed: maps.Clone(c.alternatives.failed)},
		parent:        c,
		rival:         c.attempt,
		rivalNode:     c.target.name(self),
	}
	child.Body = c.Body
	child.balancing = c.balancing.Fork(child.Exchange, child)
	child.alternatives.avoid(c.target)
	if stream := c.stream; stream != nil {
		child.stream = &resumable{
			gate:    stream.gate,
			call:    child,
			request: stream.request,
			splicer: stream.splicer.Fork(),
			model:   stream.model,
		}
	}
	return child
}

// run makes the hedge. It returns when the request has adopted it, or when it has lost.
func (h *hedge) run(gate *Gate) {
	call := h.call
	parent := call.parent
	defer call.Copies.Release()

	failure := h.send(gate)
	// Started means that a server may have run the request, and Final usually that it responded
	// with an error.
	reachedServer := failure == nil || failure.Started || failure.Final
	escaped := errors.Is(call.Cause(), exchange.ErrMoved)
	// The attempt broke off by itself, and was not canceled by this gate.
	serverFailed := failure != nil && failure.Started && h.ctx.Err() == nil && !escaped

	// With a response, end the race. Either the request adopts the response, or ctx is canceled.
	if failure == nil {
		h.finishRace()
		select {
		case h.won <- struct{}{}:
			gate.metrics.races.Add(1, call.Group, "used")
			return
		case <-h.ctx.Done():
		}
	}

	// The hedge has failed or lost the race.
	if serverFailed {
		gate.noteFailure(call, call.target, failure.Reason, failure.Started)

		// A draining server does not know if the first attempt has used up a retry meanwhile.
		drained := failure.Kind == protocol.KindDrained || failure.Kind == protocol.KindYielded
		mayRetry := !drained && gate.recordLoss(call, failure.Cause, noNewOutput)
		if mayRetry && parent.needsSingleCopy(h.first, h.cause) {
			h.finishRace() // the first attempt's server does not know that the request is confined now
		}
	}
	call.End()
	h.cancel()
	if reachedServer {
		gate.metrics.races.Add(1, call.Group, "discarded")
	}

	// Make way for another hedge, unless that would fail in the same way.
	mayTryAgain := failure == nil || !failure.Final
	parent.mu.Lock()
	if parent.hedge == h && mayTryAgain {
		parent.hedge = nil
	}
	parent.mu.Unlock()
	close(h.lost)
}

// send returns nil when the hedge has a response, which is then in call.prefetched. It
// needs a slot like any request, so that an overloaded pool gets no extra load.
func (h *hedge) send(gate *Gate) (failure *protocol.Failure) {
	call := h.call
	// A panic ends only this attempt, as net/http does for a handler.
	defer func() {
		if recovered := recover(); recovered != nil {
			gate.cfg.Log.Error("panic in a hedge", "group", call.Group, "error", recovered)
			failure = &protocol.Failure{Final: true}
		}
	}()

	out := call.out.WithContext(h.ctx)
	for {
		dest, ok := h.takeSlot()
		if !ok {
			// The failure is neither started nor final, so the watcher may try again later.
			return &protocol.Failure{}
		}
		_, failure = gate.try(call, dest, out) //nolint:bodyclose // it is in call.prefetched
		if failure == nil || !call.refusedAsFull(failure) {
			return failure
		}
		call.balancing.NoteFull(dest.name(gate.cfg.Node))
	}
}

// takeSlot returns the target at which the hedge has a slot, or false if it gets none.
func (h *hedge) takeSlot() (target, bool) {
	node, ok := h.call.balancing.Choose()
	if !ok {
		return target{}, false
	}
	if h.call.balancing.TakeSlot(node) {
		return h.call.member(node), true
	}
	if !h.mayWait {
		return target{}, false
	}
	node, _ = h.call.awaitSlot(h.ctx)
	if node == "" { // it has left the queue without a slot
		return target{}, false
	}
	return h.call.member(node), true
}

// finishRace cancels the first attempt if that is still waiting, and otherwise the hedge.
func (h *hedge) finishRace() {
	parent := h.call.parent
	stream, unlock := parent.lockWithStream()
	defer unlock()

	// The race is void if this attempt was dropped, or if the first has begun a stream since.
	unchanged := parent.hedge == h && stream == h.stream
	if !unchanged || !parent.stillWaiting(h.first, h.waitingSince) {
		parent.dropHedge(h.first)
		return
	}
	leave(h.first, stream, h.cause)
}

// dropHedge cancels the hedge that races first. It does nothing if first has ended,
// because the request then needs the hedge. The caller holds mu.
func (c *call) dropHedge(first *exchange.Attempt) {
	if c.hedge != nil && c.hedge.first == first && first.Active() {
		c.hedge.cancel()
		c.hedge = nil
	}
}

// endNeedlessRace cancels the hedge that races first, if first has delivered something or
// its server is no longer in trouble.
func endNeedlessRace(first *exchange.Attempt, inTrouble bool) {
	call := callOf(first.Request)
	if call == nil {
		return // the request is another gate's
	}

	call.mu.Lock()
	defer call.mu.Unlock()
	// Each delivery ends the attempt's current wait.
	if call.hedge != nil && (!inTrouble || first.WaitingSince() != call.hedge.waitingSince) {
		call.dropHedge(first)
	}
}

// adoptHedge waits for the hedge after the first has failed. It returns its target if it
// has won, or a failure if it has failed too and no attempt may follow. Otherwise decided is false,
// and the caller chooses a target as usual.
func (c *call) adoptHedge() (_ target, _ *protocol.Failure, decided bool) {
	c.mu.Lock()
	hedge := c.hedge
	c.hedge = nil
	c.mu.Unlock()
	if hedge == nil {
		return target{}, nil, false
	}

	select {
	case <-hedge.won:
		// Take over its slot and its response. The next attempt finds that in c.prefetched.
		winner := hedge.call
		c.balancing.Adopt(winner.balancing)
		c.visit = winner.visit
		c.prefetched = winner.prefetched
		if errors.Is(hedge.cause, exchange.ErrStalled) && hedge.first.Outputs() == 0 {
			c.hungAt = winner.rivalNode
		}
		if hedge.stream != nil {
			hedge.stream.setPromptChecks(winner.stream.promptChecks)
			hedge.stream.nextProbe = winner.stream.nextProbe
		}
		return winner.target, nil, true
	case <-hedge.lost:
	}

	if c.allowance().MayRun() {
		return target{}, nil, false
	}
	failure := &protocol.Failure{Status: http.StatusBadGateway, Final: true, Reason: "the second attempt failed too"}
	return target{}, failure, true
}
