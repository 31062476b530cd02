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
// whether a stream can be continued, so it asks those gates to move theirs.
func (b *Server) Drain(ctx context.Context) error {
	var mover sync.WaitGroup
	defer mover.Wait()
	moving, cancel := context.WithCancel(ctx)
	defer cancel()
	mover.Go(func() {
		for pause := protocol.MoveGrace; retry.Sleep(moving, pause) == nil; pause = protocol.MovePoll {
			b.MoveStreams(moving)
		}
	})
	return b.g.cfg.Attempts.Wait(ctx, b.key(), func(c attempts.Count) bool {
		return c.Leased == 0 && (b.SurvivesDemotion || c.Balanced == 0)
	})
}

// MoveStreams moves the streams that gain from it. A moved stream waits for the end of the drain,
// so while an unmovable request prolongs that, streams run on for as long as they safely can.
func (b *Server) MoveStreams(ctx context.Context) {
	running := map[string]int{}
	for _, a := range b.g.cfg.Attempts.At(b.key()) {
		switch x := a.Request; {
		case a.Kind() != attempts.Leased, !a.Active():
		case x.FromGate():
			running[x.From.Origin]++
		default:
			running[x.Config.Node]++
		}
	}
	deadline, limited := ctx.Deadline()
	switch left := time.Until(deadline); {
	case limited && left <= lastMove, b.askAll(ctx, running, protocol.DrainCount):
		b.askAll(ctx, running, protocol.DrainMove)
	case limited && left <= b.g.cfg.Limits.HoldTime/2: // the other half is for the promotion
		b.askAll(ctx, running, protocol.DrainMoveAtRisk)
	}
}

// askAll takes the number of requests by their origin, and reports whether all are movable.
func (b *Server) askAll(ctx context.Context, running map[string]int, action string) bool {
	var asking sync.WaitGroup
	var unmovable atomic.Bool
	for origin, n := range running {
		asking.Go(func() {
			if origin == "" || b.AskToMove(ctx, origin, action) < n {
				unmovable.Store(true)
			}
		})
	}
	asking.Wait()
	return !unmovable.Load()
}

// AskToMove returns how many of its streams at this server a gate can move, or 0 if it does not
// respond.
func (b *Server) AskToMove(ctx context.Context, gate, action string) (movable int) {
	cfg := b.g.cfg
	if gate == cfg.Node {
		return b.Raise(cfg.DrainEvent(b.Group, action)).Movable()
	}
	if strings.HasPrefix(gate, protocol.AppPrefix) {
		return b.g.appDrains.ask(attempts.Server{Group: b.Group, Node: gate}, action)
	}
	channel := cfg.Peers.ToServer(gate, b.Group) // only gates that have this endpoint name themselves as an origin
	channel.Header.Set(protocol.HeaderDrain, action)
	res, _, err := channel.Send(ctx, upstream.DialTimeout, http.MethodGet, "/", nil)
	if err == nil {
		movable, _ = strconv.Atoi(res.Header.Get(protocol.HeaderDrain))
	}
	return movable
}

// awaitBalanced waits until the server has no balanced attempts.
func (b *Server) awaitBalanced(ctx context.Context) error {
	return b.g.cfg.Attempts.Wait(ctx, b.key(), func(c attempts.Count) bool { return c.Balanced == 0 })
}

// Cordon keeps new balanced requests away until restore is called. It waits until the running ones
// have finished or ctx ends.
func (b *Server) Cordon(ctx context.Context) (restore func()) {
	b.slots.cordoned.Add(1)
	_ = b.awaitBalanced(ctx) // the rest keep running
	return func() { b.slots.cordoned.Add(-1) }
}

// Withdraw is Cordon, but the running requests move, and are cut when ctx ends.
func (b *Server) Withdraw(ctx context.Context) (restore func()) {
	b.slots.withdrawn.Add(1)
	if b.awaitBalanced(ctx) != nil {
		b.Raise(exchange.Event{Event: attempts.WithdrawalExpired})
	}
	return func() { b.slots.withdrawn.Add(-1) }
}

// Vacate is Withdraw for as long as it takes, and cuts nothing. From patience on, requests that can
// be sent again do not wait for their end while hurry reports true.
func (b *Server) Vacate(ctx context.Context, patience time.Duration, hurry func() bool) error {
	b.slots.withdrawn.Add(1)
	defer b.slots.withdrawn.Add(-1)
	for ; ; patience = time.Second {
		limited, cancel := context.WithTimeout(ctx, patience)
		err := b.g.cfg.Attempts.Wait(limited, b.key(), func(c attempts.Count) bool { return c == attempts.Count{} })
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
		if hurry() {
			b.Raise(exchange.Event{Event: attempts.Yielding})
		}
	}
}

// Quiesce keeps all new requests from the servers until restore is called, and drains them. It
// returns how many requests a reload would still cut.
func (g *Gate) Quiesce(ctx context.Context, timeout func(group string) time.Duration) (stuck int64, restore func()) {
	var drains sync.WaitGroup
	var cut atomic.Int64
	g.quiesced.Store(true)
	for group, b := range g.servers {
		b.slots.withdrawn.Add(1)
		drains.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, timeout(group))
			defer cancel()
			// What is left is counted below.
			_ = b.Drain(ctx)
			_ = b.awaitBalanced(ctx)
			cut.Add(int64(b.Raise(exchange.Event{Event: attempts.Reloading, DryRun: true})[attempts.Cut]))
		})
	}
	drains.Wait()
	return cut.Load(), func() {
		for _, b := range g.servers {
			b.slots.withdrawn.Add(-1)
		}
		g.quiesced.Store(false)
		g.cfg.Cluster.Notify()
	}
}

// appDrains is where a drain leaves its questions for application gates. It cannot call them, so
// they poll.
type appDrains struct {
	mu sync.Mutex
	// byGate has an application gate's name in Node.
	byGate map[attempts.Server]*appDrain
}

type appDrain struct {
	// asked is when the drain last asked for each action.
	asked map[string]time.Time
	// movable is the application gate's latest answer.
	movable int
}

// action returns the strongest action that the drain still asks for, or "".
func (d *appDrain) action() string {
	for _, action := range []string{protocol.DrainMove, protocol.DrainMoveAtRisk, protocol.DrainCount} {
		if d != nil && time.Since(d.asked[action]) < 2*protocol.AppDrainPoll {
			return action
		}
	}
	return ""
}

// ask returns how many streams an application gate could move when it last polled.
func (s *appDrains) ask(key attempts.Server, action string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byGate[key].action() == "" {
		current := map[attempts.Server]*appDrain{key: {asked: map[string]time.Time{}}}
		for other, d := range s.byGate {
			if d.action() != "" {
				current[other] = d
			}
		}
		s.byGate = current
	}
	s.byGate[key].asked[action] = time.Now()
	return s.byGate[key].movable
}

// PollDrain records how many streams an application gate can move, and returns what a drain asks of
// it, or "".
func (g *Gate) PollDrain(group, gate string, movable int) (action string) {
	s := &g.appDrains
	key := attempts.Server{Group: group, Node: gate}
	s.mu.Lock()
	defer s.mu.Unlock()
	if d := s.byGate[key]; d != nil {
		d.movable = movable
	}
	return s.byGate[key].action()
}
