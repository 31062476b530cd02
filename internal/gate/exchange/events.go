// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"errors"
	"fmt"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
)

// Attempt is an entry of the Table.
type Attempt = attempts.Attempt[*Exchange]

// Table has every attempt that runs at the local servers or at other gates.
type Table struct{ attempts.Table[*Exchange] }

// The reasons why an attempt ends early.
var (
	ErrLeaseOver    = errors.New("the primary's lease expired")
	ErrDrained      = errors.New("switchover drain timeout exceeded")
	ErrYielded      = fmt.Errorf("%w: another model needs the GPUs", ErrDrained)
	ErrServerFailed = errors.New("the model server has failed")
	ErrMoved        = errors.New("the server is draining")
	ErrReplaced     = errors.New("the primary changed while the request was in progress")
	ErrUnresponsive = errors.New("the server's host stopped responding")
	ErrStalled      = errors.New("the model server's engine stopped making progress")
	ErrAborted      = errors.New("the model server aborted the request")
	ErrSlow         = errors.New("timed out reading the request body")
)

// KindOf returns the kind of the failure of an attempt that err has ended.
func KindOf(err error) protocol.Kind {
	switch {
	case errors.Is(err, ErrYielded):
		return protocol.KindYielded
	case errors.Is(err, ErrDrained):
		return protocol.KindDrained
	}
	return protocol.KindOther
}

// Causes are the errors with which events cancel attempts.
var Causes = map[attempts.Event]error{
	attempts.LeaseEnded:        ErrLeaseOver,
	attempts.LeasePaused:       ErrLeaseOver,
	attempts.DrainExpired:      ErrDrained,
	attempts.WithdrawalExpired: ErrDrained,
	attempts.ServerFailed:      ErrServerFailed,
	attempts.Draining:          ErrMoved,
	attempts.DrainingSlowly:    ErrMoved,
	attempts.Withdrawing:       ErrMoved,
	attempts.Abandoned:         ErrReplaced,
	attempts.Yielding:          ErrYielded,
	attempts.Overdue:           ErrUnresponsive,
	attempts.Unreachable:       ErrUnresponsive,
	attempts.Silent:            ErrUnresponsive,
	attempts.Stalled:           ErrStalled,
}

// Event is an attempts.Event with the circumstances that attempts.Decide needs.
type Event struct {
	attempts.Event
	// Alternative reports whether another server could take a request. If it is nil, none could.
	Alternative func(*Exchange) bool
	// Successors are the nodes that a planned move may lead to.
	Successors []string
	// CanContinue replaces Successors for a balanced request. It reports whether some server can
	// continue a stream of that model.
	CanContinue func(request *Exchange, model routing.Served) bool
	// SurvivesDemotion is set if the local server keeps working on its requests when it is demoted.
	SurvivesDemotion bool
	// DryRun makes Apply return the action without applying it.
	DryRun bool
}

// State returns what is known about an attempt without asking its Owner, which adds the rest.
func (e Event) State(attempt *Attempt) attempts.State {
	return attempts.State{
		Kind:             attempt.Kind(),
		SurvivesDemotion: e.SurvivesDemotion,
		Alternative:      e.hasAlternative(attempt.Request),
	}
}

// hasAlternative reports whether the event knows of another server that might take a request.
func (e Event) hasAlternative(request *Exchange) bool {
	if e.Alternative != nil && e.Alternative(request) {
		return true
	}
	return len(e.Successors) > 0 || e.CanContinue != nil
}

// Apply decides what the event means for an attempt, and cancels the attempt if it must end. It does
// not start a race, which is left to the watcher.
//
// endsResponse is set if the response cannot outlive the attempt. The whole request is then
// canceled too: it may be blocked in a write to its client, and would not notice the end of the
// attempt.
func (e Event) Apply(attempt *Attempt, state attempts.State, endsResponse bool) (_ attempts.Action, canceled bool) {
	if !attempt.Active() {
		return attempts.Keep, false
	}
	action := attempts.Decide(e.Event, state)
	ends := action == attempts.Move || action == attempts.Cut
	if e.DryRun || !ends {
		return action, false
	}

	cause := Causes[e.Event]
	wasRunning := attempt.Cancel(cause)
	if wasRunning && endsResponse {
		attempt.Request.Cancel(cause)
	}
	return action, true
}

// Actions counts attempts by what an event did with them. The index is an attempts.Action.
type Actions [attempts.Cut + 1]int

// Canceled counts the attempts that were moved or cut.
func (a Actions) Canceled() int { return a[attempts.Move] + a[attempts.Cut] }

// Movable counts the attempts that have moved, or can in a moment.
func (a Actions) Movable() int { return a[attempts.Move] + a[attempts.Postpone] }

// Raise applies an event to all attempts at a server. It does not wait for them to end.
func (t *Table) Raise(server attempts.Server, event Event) Actions {
	var counts Actions
	for _, attempt := range t.At(server) {
		action := attempt.Request.Owner.Handle(attempt, event)
		counts[action]++
	}
	return counts
}

// DrainEvent returns the event with which this gate carries out what a draining primary asks for.
// action is a value of protocol.HeaderDrain. DrainCount, like any unknown action, gives a dry run
// that only counts the movable streams.
func (c *Config) DrainEvent(group, action string) Event {
	event := Event{Event: attempts.Draining}
	switch action {
	case protocol.DrainMove:
		// Every stream that can move does so.
	case protocol.DrainMoveAtRisk:
		event.Event = attempts.DrainingSlowly
	default:
		event.DryRun = true
	}

	// Any ready standby may be the next primary.
	event.Successors = c.Cluster.Standbys(group)
	return event
}
