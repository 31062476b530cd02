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

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/upstream"
	"github.com/hastate/hastate/internal/base/retry"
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

	return s.gate.cfg.Attempts.Wait(ctx, s.key(), func(count attempts.Count) bool {
		return count.Leased == 0 && (s.SurvivesDemotion || count.Balanced == 0)
	})
}

// MoveStreams moves the streams that gain from it. A moved stream waits for the end of the drain,
// so while an unmovable request prolongs that, streams run on for as long as they safely can. The
// deadline of ctx is the drain timeout.
func (s *Server) MoveStreams(ctx context.Context) {
	byOrigin := s.leasedByOrigin()
	deadline, hasDeadline := ctx.Deadline()
	left := time.Until(deadline)

	// Move all streams if the time is nearly up, or if that ends the drain.
	lastChance := hasDeadline && left <= lastMove
	if lastChance || s.askAll(ctx, byOrigin, protocol.DrainCount) {
		s.askAll(ctx, byOrigin, protocol.DrainMove)
		return
	}

	// Move those that may not stay movable, once their hold time would outlast the drain. Half of
	// the hold time is left for the promotion.
	if hasDeadline && left <= s.gate.cfg.Limits.HoldTime/2 {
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

// askAll sends a drain action to each gate in byOrigin, and reports whether they can move all of
// their requests.
func (s *Server) askAll(ctx context.Context, byOrigin map[string]int, action string) (allMovable bool) {
	var asking sync.WaitGroup
	var unmovable atomic.Bool
	for origin, running := range byOrigin {
		asking.Go(func() {
			if origin == "" || s.AskToMove(ctx, origin, action) < running {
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
		return s.gate.appDrains.ask(attempts.Server{Group: s.Group, Node: gate}, action)
	}

	// Only gates that have this endpoint name themselves as an origin.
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
	return s.gate.cfg.Attempts.Wait(ctx, s.key(), func(count attempts.Count) bool { return count.Balanced == 0 })
}

// awaitIdle waits at most timeout until the server has no attempts of any kind.
func (s *Server) awaitIdle(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return s.gate.cfg.Attempts.Wait(ctx, s.key(), func(count attempts.Count) bool { return count == attempts.Count{} })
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

// Vacate withdraws the server until it has no requests or ctx ends, and cuts none. After patience
// it calls hurry once a second. While that reports true, requests that can be sent again move at
// once.
func (s *Server) Vacate(ctx context.Context, patience time.Duration, hurry func() bool) error {
	s.slots.withdrawn.Add(1)
	defer s.slots.withdrawn.Add(-1)

	timeout := patience
	for {
		err := s.awaitIdle(ctx, timeout)
		if err == nil || ctx.Err() != nil {
			return err
		}
		if hurry() {
			s.Raise(exchange.Event{Event: attempts.Yielding})
		}
		timeout = time.Second
	}
}

// Quiesce keeps all new requests from the servers until restore is called, and drains them. It
// returns how many requests a reload would still cut.
func (g *Gate) Quiesce(ctx context.Context, timeout func(group string) time.Duration) (stuck int64, restore func()) {
	var drains sync.WaitGroup
	var wouldCut atomic.Int64
	g.quiesced.Store(true)
	for group, server := range g.servers {
		server.slots.withdrawn.Add(1)
		drains.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, timeout(group))
			defer cancel()

			// A timeout needs no handling, because the dry run counts what is left.
			_ = server.Drain(ctx)
			_ = server.awaitBalanced(ctx)
			actions := server.Raise(exchange.Event{Event: attempts.Reloading, DryRun: true})
			wouldCut.Add(int64(actions[attempts.Cut]))
		})
	}
	drains.Wait()
	return wouldCut.Load(), g.endQuiesce
}

// endQuiesce returns the servers to service, and wakes the held requests.
func (g *Gate) endQuiesce() {
	for _, server := range g.servers {
		server.slots.withdrawn.Add(-1)
	}
	g.quiesced.Store(false)
	g.cfg.Cluster.Notify()
}
