// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"errors"
	"slices"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/protocol"
)

// Attempt is an entry of the Table.
type Attempt = attempts.Attempt[*Exchange]

// Table has every attempt that runs at the local servers or at other gates.
type Table struct{ attempts.Table[*Exchange] }

// The reasons why an attempt ends early.
var (
	ErrLeaseOver    = errors.New("the primary's lease expired")
	ErrDrained      = errors.New("switchover drain timeout exceeded")
	ErrServerFailed = errors.New("the model server has failed")
	ErrMoved        = errors.New("the server is draining")
	ErrReplaced     = errors.New("the primary changed while the request was in progress")
	ErrUnresponsive = errors.New("the server's host stopped responding")
	ErrStalled      = errors.New("the model server's engine stopped making progress")
	ErrAborted      = errors.New("the model server aborted the request")
	ErrSlow         = errors.New("timed out reading the request body")
)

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
	attempts.Yielding:          ErrDrained,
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
	// Successors are the distinct model versions of the servers that a planned move may lead to.
	Successors []string
	// CanContinue replaces Successors for a balanced request. It reports whether some server can
	// continue a stream of that version.
	CanContinue func(x *Exchange, version string) bool
	// SurvivesDemotion is the local server's. DryRun returns the action without applying it.
	SurvivesDemotion, DryRun bool
}

// State returns what is known about an attempt without its Owner.
func (e Event) State(a *Attempt) attempts.State {
	return attempts.State{
		Kind: a.Kind(), MayDetach: a.Request.MayDetach, SurvivesDemotion: e.SurvivesDemotion,
		Alternative: e.Alternative != nil && e.Alternative(a.Request) || len(e.Successors) > 0 || e.CanContinue != nil,
	}
}

// Apply decides about an attempt, and detaches or cancels it. If the response cannot outlive the
// attempt, the request is canceled too, because it may be blocked on its client. The watcher starts
// a race itself.
func (e Event) Apply(a *Attempt, state attempts.State, endsResponse bool) (_ attempts.Action, canceled bool) {
	if !a.Active() {
		return attempts.Keep, false
	}
	action := attempts.Decide(e.Event, state)
	canceled = !e.DryRun && (action == attempts.Move || action == attempts.Cut)
	if cause := Causes[e.Event]; canceled && a.Cancel(cause) && endsResponse {
		a.Request.Cancel(cause)
	} else if action == attempts.Detach && !e.DryRun {
		a.Request.Config.Attempts.Detach(a)
	}
	return action, canceled
}

// Actions counts attempts by what an event did with them.
type Actions [attempts.Cut + 1]int

// Canceled counts the attempts that were moved or cut.
func (c Actions) Canceled() int { return c[attempts.Move] + c[attempts.Cut] }

// Movable counts the attempts that have moved, or can in a moment.
func (c Actions) Movable() int { return c[attempts.Move] + c[attempts.Postpone] }

// Raise applies an event to all attempts at a server. It does not wait for them to end.
func (t *Table) Raise(server attempts.Server, e Event) (counts Actions) {
	for _, a := range t.At(server) {
		counts[a.Request.Owner.Handle(a, e)]++
	}
	return counts
}

// DrainEvent returns the event for an action of protocol.HeaderDrain. Any ready standby may be the
// next primary.
func (c *Config) DrainEvent(group, action string) Event {
	e := Event{Event: attempts.Draining, DryRun: action != protocol.DrainMove && action != protocol.DrainMoveAtRisk}
	if action == protocol.DrainMoveAtRisk {
		e.Event = attempts.DrainingSlowly
	}
	for _, node := range c.Cluster.Standbys(group) {
		e.Successors = append(e.Successors, c.Cluster.Model(group, node))
	}
	e.Successors = slices.Compact(e.Successors)
	return e
}
