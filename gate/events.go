// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"

	"github.com/hastate/hastate/gate/internal/attempts"
)

// liveAttempt is an entry of the attemptTable.
type liveAttempt = attempts.Attempt[*exchange]

// attemptTable has every attempt that runs at the local servers or at other gates.
type attemptTable struct{ attempts.Table[*exchange] }

var (
	errLeaseOver    = errors.New("the primary's lease expired")
	errDrained      = errors.New("switchover drain timeout exceeded")
	errServerFailed = errors.New("the model server has failed")
	errMoved        = errors.New("the server is draining")
	errReplaced     = errors.New("the primary changed while the request was in progress")
	errUnresponsive = errors.New("the server's host stopped responding")
	errStalled      = errors.New("the model server's engine stopped making progress")
	errStreamLost   = errors.New("the connection was lost during the stream")
	errStreamFault  = errors.New("the model server ended the stream with an error")
)

// causes are the errors with which events cancel attempts.
var causes = map[attempts.Event]error{
	attempts.LeaseEnded: errLeaseOver, attempts.LeasePaused: errLeaseOver,
	attempts.DrainExpired: errDrained, attempts.WithdrawalExpired: errDrained, attempts.ServerFailed: errServerFailed,
	attempts.Draining: errMoved, attempts.DrainingSlowly: errMoved, attempts.Withdrawing: errMoved,
	attempts.Abandoned: errReplaced,
	attempts.Overdue:   errUnresponsive, attempts.Unreachable: errUnresponsive, attempts.Silent: errUnresponsive, attempts.Stalled: errStalled,
}

// event is an attempts.Event with the circumstances that attempts.Decide needs.
type event struct {
	attempts.Event
	// alternative reports whether another server could take a request. If it is nil, none could.
	alternative func(*exchange) bool
	// successors are the distinct model versions of the servers that a planned move may lead to.
	successors []string
	// canContinue takes their place if the request chooses its next server. It gets the stream's version.
	canContinue      func(x *exchange, version string) bool
	survivesDemotion bool
	// dryRun only decides.
	dryRun bool
}

// actionCounts counts attempts by the attempts.Action that an event had for them.
type actionCounts [attempts.Cut + 1]int

func (c actionCounts) canceled() int { return c[attempts.Move] + c[attempts.Cut] }

// movable counts the attempts that have moved, or can in a moment.
func (c actionCounts) movable() int { return c[attempts.Move] + c[attempts.Postpone] }

// raise applies an event to all attempts at a server. It does not wait for them to end.
func (t *attemptTable) raise(server attempts.Server, e event) (counts actionCounts) {
	for _, a := range t.At(server) {
		counts[t.apply(a, e)]++
	}
	return counts
}

// apply decides what an event means for an attempt, and does that. The caller starts the rival
// for attempts.Race.
func (t *attemptTable) apply(a *liveAttempt, e event) attempts.Action {
	x := a.Request
	state := attempts.State{Kind: a.Kind(), MayDetach: x.mayDetach, SurvivesDemotion: e.survivesDemotion}
	state.Alternative = e.alternative != nil && e.alternative(x) || len(e.successors) > 0 || e.canContinue != nil
	var stream *resumable
	if e.Planned() { // no more output may be delivered between the decision and the move
		var unlock func()
		stream, unlock = x.lockWithStream()
		defer unlock()
	} else {
		x.mu.Lock()
		defer x.mu.Unlock()
	}
	current := a == x.attempt
	switch {
	case !a.Active():
		return attempts.Keep
	case !current: // a rival, which the request can do without
		state.Recovery, state.Spare = attempts.Resend, true
	case stream != nil:
		if e.canContinue != nil && e.canContinue(x, stream.model) {
			e.successors = []string{stream.model}
		}
		state.Recovery = stream.plannedRecovery(e.successors)
	default:
		state.Recovery, state.Racing = x.recovery(), x.racing()
		state.LastTry = x.lastTry && !x.at.silent // a silent target is probed before it gets anything
	}
	action := attempts.Decide(e.Event, state)
	switch {
	case e.dryRun:
	case action == attempts.Detach:
		t.Detach(a)
	case action == attempts.Move, action == attempts.Cut:
		if current && stream != nil {
			stream.active = false
		}
		if cause := causes[e.Event]; a.Cancel(cause) && current && x.answered.Load() && x.stream == nil {
			x.all(cause) // the request may be blocked on its client
		}
	}
	return action
}

// recovery is what the request can do if it loses its server now. It needs mu.
func (x *exchange) recovery() attempts.Recovery {
	switch {
	case x.stream != nil && !x.stream.exposed.Load():
		return attempts.Resume
	case x.answered.Load(), !x.resendable():
		return attempts.None
	case x.resends && x.Streams:
		return attempts.Requeue
	}
	return attempts.Resend
}

// resendable reports whether the client's gate could send the request to another server.
func (x *exchange) resendable() bool {
	if x.peer {
		return x.peerResends
	}
	return x.body.again() && (x.idempotent || x.resends && !x.Pinned)
}

// plannedRecovery is what the stream can do if it leaves a healthy server for one of the successors,
// which are model versions. It needs mu.
func (s *resumable) plannedRecovery(successors []string) attempts.Recovery {
	if !s.active {
		return attempts.None
	}
	switch s.pollProbe(); {
	case len(successors) != 1 || successors[0] != s.model || !s.stream.MovableSoon():
		return attempts.None
	case !s.stream.Movable():
		return attempts.ResumeSoon
	case s.stream.AtRisk():
		return attempts.ResumeAtRisk
	}
	return attempts.Resume
}
