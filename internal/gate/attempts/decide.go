// SPDX-License-Identifier: Apache-2.0

// Package attempts has the table of a gate's running attempts, and the rule for what an event at a
// server means for each of them. An attempt is one try of a request at one server.
package attempts

// Kind says on what terms a server runs an attempt.
type Kind uint32

const (
	// Leased attempts run on the primary, under its lease.
	Leased Kind = iota
	// Balanced attempts run on a member of a pool.
	Balanced
	// Unleased attempts are reads on a standby, fallbacks, and attempts that outlived their lease.
	Unleased
)

// Recovery is what a request can do if its attempt is canceled now.
type Recovery uint8

const (
	// None means that the client gets an error.
	None Recovery = iota
	// Resend means that the response has not begun, and the request can start over. The server may
	// be nearly done with it.
	Resend
	// Requeue is Resend for a stream, which loses no work.
	Requeue
	// ResumeSoon means that the stream can be continued, but more safely after its next token.
	ResumeSoon
	// Resume means that another server can continue the stream.
	Resume
	// ResumeAtRisk is Resume for a stream whose later output, such as a tool call, may prevent
	// that.
	ResumeAtRisk
)

// Event is something that happened to a server.
type Event uint8

// The events of the server on this node.
const (
	// LeaseEnded means that nothing may run under the lease anymore.
	LeaseEnded Event = iota
	// LeasePaused means that the lease has lapsed, but may return.
	LeasePaused
	// DrainExpired means that a planned change of the primary waits no longer.
	DrainExpired
	// WithdrawalExpired means that a server that leaves its pool waits no longer.
	WithdrawalExpired
	// ServerFailed means that health checks found the server down or hung.
	ServerFailed
	// Reloading means that the node is about to hand over to a new process.
	Reloading
)

// The events that the client's gate handles, for a server on any node.
const (
	// Draining means that the primary is about to give up its lease.
	Draining Event = iota + Reloading + 1
	// DrainingSlowly is Draining while some request cannot move. A moved stream would wait for it.
	DrainingSlowly
	// Withdrawing means that the server is about to leave its pool.
	Withdrawing
	// Abandoned means that a replaced primary is not expected to send anything more.
	Abandoned
	// Overdue means that the primary's renewal is late, and its gate does not answer a probe at
	// once.
	Overdue
	// Silent means that the gate of a pool member is late with its report, while another is not.
	Silent
	// Stalled means that the engine of a pool member makes no progress.
	Stalled
	// Unreachable means that the server's gate has failed a probe.
	Unreachable
	// Yielding means that a server which is leaving its pool is needed elsewhere. Only requests
	// that can start over leave.
	Yielding
)

// Planned reports whether the server is healthy and can wait. A move then does not count against
// the request's retries, and a stream moves only where that is safe.
func (e Event) Planned() bool { return e == Draining || e == DrainingSlowly || e == Withdrawing }

// Action is what happens to an attempt.
type Action uint8

const (
	// Keep leaves it running.
	Keep Action = iota
	// Postpone leaves it running, but it can move in a moment.
	Postpone
	// Race leaves it running, and starts a hedge elsewhere.
	Race
	// Move cancels it, and the request continues elsewhere.
	Move
	// Cut cancels it, and the client is likely to get an error.
	Cut
)

// State is what Decide knows about an attempt.
type State struct {
	Kind     Kind
	Recovery Recovery
	// LastTry is set if the request has used up its retries.
	LastTry bool
	// Alternative is set if another server could take the request without a long wait.
	Alternative bool
	// Racing is set if a hedge is running.
	Racing bool
	// Second is set if this is that hedge.
	Second bool
	// SurvivesDemotion is set if the local server keeps working on its requests when it is demoted.
	SurvivesDemotion bool
}

// Decide returns what an event means for an attempt.
func Decide(e Event, s State) Action {
	leased := s.Kind == Leased
	balanced := s.Kind == Balanced
	switch e {
	case Reloading:
		if s.Recovery > Requeue {
			s.Recovery = None // the drain has moved every stream that another server can take
		}
		return s.cancelIf(leased || balanced)
	case LeaseEnded, DrainExpired:
		return s.cancelIf(leased || balanced && !s.SurvivesDemotion)
	case WithdrawalExpired:
		return s.cancelIf(balanced)
	case ServerFailed: // the end of the lease handles the rest
		return s.cancelIf(!leased)
	case Unreachable:
		if balanced { // TCP survives a dropout. Only a fallback, which cannot race, is a reason to leave.
			return s.escapeIf(!s.Racing && !s.Second)
		}
		return s.cancelIf(!leased)
	case Abandoned:
		return s.cancelIf(leased)
	case LeasePaused, Overdue:
		return s.escapeIf(leased)
	case Silent, Stalled:
		if s.Second { // it makes way for another
			return s.escapeIf(balanced)
		}
		if s.escapeIf(balanced && !s.Racing) == Move {
			return Race
		}
	case Draining, DrainingSlowly:
		if leased {
			return s.planMove(e == DrainingSlowly)
		}
	case Yielding:
		return s.cancelIf(balanced && s.survives() && s.Recovery <= Requeue)
	case Withdrawing:
		if balanced {
			return s.planMove(false)
		}
	}
	return Keep
}

func (s State) survives() bool { return s.Recovery != None && !s.LastTry }

// cancelIf is for a server that cannot go on.
func (s State) cancelIf(affected bool) Action {
	switch {
	case !affected:
		return Keep
	case s.survives():
		return Move
	}
	return Cut
}

// escapeIf is for a server that may yet recover, so only a request that gains from it leaves.
func (s State) escapeIf(affected bool) Action {
	if affected && s.survives() && s.Alternative {
		return Move
	}
	return Keep
}

// planMove is for a healthy server, which a request leaves only if it loses no work.
func (s State) planMove(onlyAtRisk bool) Action {
	switch {
	case !s.Alternative, s.Recovery <= Resend:
		return Keep
	case s.Recovery == ResumeSoon, s.Recovery == Resume && onlyAtRisk:
		return Postpone
	}
	return Move
}
