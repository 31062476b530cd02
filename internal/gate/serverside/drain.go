// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// lastMove is how long before the drain timeout streams move in any case.
const lastMove = time.Second

// Drain waits until a demotion would end no request, or ctx ends. Only the client's gate knows
// whether a stream can be continued, so Drain asks those gates to move theirs.
func (s *Server) Drain(ctx context.Context) error {
	var mover sync.WaitGroup
	defer mover.Wait()
	moveCtx, cancel := context.WithCancel(ctx)
	defer cancel()

	// Let short responses finish, and then keep asking for the others to move.
	mover.Go(func() {
		pause := protocol.MoveGrace
		for retry.Sleep(moveCtx, pause) == nil {
			s.MoveStreams(moveCtx)
			pause = protocol.MovePoll
		}
	})

	// Balanced attempts need no lease, so they matter only if the demotion would end them.
	return s.gate.cfg.Attempts.Wait(ctx, s.key(), func(count attempts.Count) bool {
		return count.Leased == 0 && (s.SurvivesDemotion || count.Balanced == 0)
	})
}

// MoveStreams is one round of a drain: it asks the clients' gates to move streams off this primary,
// if now is the time. A moved stream pauses until the drain has ended and the next primary serves.
// So while some request cannot move and prolongs the drain, streams keep running here for as long
// as they safely can. The deadline of ctx is the drain timeout.
func (s *Server) MoveStreams(ctx context.Context) {
	byOrigin := s.leasedByOrigin()
	deadline, hasDeadline := ctx.Deadline()
	left := time.Until(deadline)

	// Move all streams if the time is nearly up, or if every request can move, which ends the
	// drain.
	lastChance := hasDeadline && left <= lastMove
	if lastChance || s.allCanMove(ctx, byOrigin) {
		s.askAll(ctx, byOrigin, protocol.DrainMove)
		return
	}

	// Otherwise move only the streams whose later output, such as a tool call, could make them
	// unmovable. A moved stream fails if it pauses for longer than the hold time. So wait until the
	// rest of the drain takes at most half of that, which leaves the other half for the promotion.
	pauseFitsHoldTime := hasDeadline && left <= s.gate.cfg.Limits.HoldTime/2
	if pauseFitsHoldTime {
		s.askAll(ctx, byOrigin, protocol.DrainMoveAtRisk)
	}
}

// leasedByOrigin counts the active attempts under the lease by their client's gate. A gate that
// cannot be asked to move them has the name "".
func (s *Server) leasedByOrigin() map[string]int {
	byOrigin := map[string]int{}
	for _, attempt := range s.runningAttempts() {
		if attempt.Kind() != attempts.Leased || !attempt.Active() {
			continue
		}
		request := attempt.Request
		if request.FromGate() {
			byOrigin[request.From.Origin]++
		} else {
			byOrigin[request.Config.Node]++
		}
	}
	return byOrigin
}

// allCanMove reports whether the gates in byOrigin could move all of their requests. It moves none.
func (s *Server) allCanMove(ctx context.Context, byOrigin map[string]int) bool {
	return s.askAll(ctx, byOrigin, protocol.DrainCount)
}

// askAll sends a drain action to each gate in byOrigin, and reports whether they can move all of
// their requests.
func (s *Server) askAll(ctx context.Context, byOrigin map[string]int, action string) (allMovable bool) {
	var asking sync.WaitGroup
	var unmovable atomic.Bool
	for origin, running := range byOrigin {
		asking.Go(func() {
			cannotBeAsked := origin == ""
			if cannotBeAsked || s.AskToMove(ctx, origin, action) < running {
				unmovable.Store(true)
			}
		})
	}
	asking.Wait()
	return !unmovable.Load()
}

// AskToMove sends a drain action to a gate. It returns how many of its streams at this server that
// gate can move, or 0 if it does not respond.
func (s *Server) AskToMove(ctx context.Context, gate, action string) (movable int) {
	cfg := s.gate.cfg
	if gate == cfg.Node {
		return s.Raise(cfg.DrainEvent(s.Group, action)).Movable()
	}
	if strings.HasPrefix(gate, protocol.AppPrefix) {
		// An application gate cannot be called. It finds the action when it next polls.
		return s.gate.appDrains.ask(attempts.Server{Group: s.Group, Node: gate}, action)
	}

	// Ask another member's gate.
	channel := cfg.Peers.ToServer(gate, s.Group)
	channel.Header.Set(protocol.HeaderDrain, action)
	res, _, err := channel.Send(ctx, upstream.DialTimeout, http.MethodGet, "/", nil)
	if err != nil {
		return 0
	}
	movable, _ = strconv.Atoi(res.Header.Get(protocol.HeaderDrain))
	return movable
}

// awaitBalanced waits until the server has no balanced attempts.
func (s *Server) awaitBalanced(ctx context.Context) error {
	return s.await(ctx, func(count attempts.Count) bool { return count.Balanced == 0 })
}

// awaitIdle waits at most timeout until the server has no attempts of any kind.
func (s *Server) awaitIdle(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return s.await(ctx, func(count attempts.Count) bool { return count == attempts.Count{} })
}

// await waits until the node's earlier processes have no balanced attempts at the server, and done
// accepts the count of this one.
func (s *Server) await(ctx context.Context, done func(attempts.Count) bool) error {
	if err := retry.Poll(ctx, protocol.MovePoll, func() bool { return s.keptByEarlier() == 0 }); err != nil {
		return err
	}
	return s.gate.cfg.Attempts.Wait(ctx, s.key(), done)
}

// Cordon keeps new balanced requests away until restore is called. It waits until the running ones
// have finished or ctx ends.
func (s *Server) Cordon(ctx context.Context) (restore func()) {
	s.slots.cordoned.Add(1)
	_ = s.awaitBalanced(ctx) // the rest keep running
	return func() { s.slots.cordoned.Add(-1) }
}

// Withdraw keeps new balanced requests away until restore is called. The server reports that it is
// draining, so that gates move the running ones. Those that are left when ctx ends are cut.
func (s *Server) Withdraw(ctx context.Context) (restore func()) {
	s.slots.withdrawn.Add(1)
	if s.awaitBalanced(ctx) != nil {
		s.Raise(exchange.Event{Event: attempts.WithdrawalExpired})
	}
	return func() { s.slots.withdrawn.Add(-1) }
}

// Vacate withdraws the server until it has no requests or ctx ends, and cuts none. Once grace has
// passed, it calls hurry every second. While that reports true, requests that can be sent again
// move at once.
func (s *Server) Vacate(ctx context.Context, grace time.Duration, hurry func() bool) error {
	s.slots.withdrawn.Add(1)
	defer s.slots.withdrawn.Add(-1)
	defer s.slots.yielding.Store(false)

	timeout := grace
	for {
		err := s.awaitIdle(ctx, timeout)
		if err == nil || ctx.Err() != nil {
			return err
		}
		yielding := hurry()
		s.slots.yielding.Store(yielding)
		if yielding {
			s.Raise(exchange.Event{Event: attempts.Yielding})
		}
		timeout = time.Second
	}
}
