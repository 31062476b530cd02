// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/reload"
)

// Quiesce keeps all new requests from the servers until restore is called, and drains them. It
// returns as stuck how many requests a reload would still cut. timeout returns a group's drain
// timeout.
//
// If the next process takes up a server's role, the attempts under its lease need not end. They
// pause until that process has the lease.
func (g *Gate) Quiesce(ctx context.Context, timeout func(group string) time.Duration) (stuck int64, restore func()) {
	var drains sync.WaitGroup
	var wouldCut atomic.Int64
	g.quiesced.Store(true)
	for group, server := range g.servers {
		server.slots.withdrawn.Add(1)
		server.keepsRole.Store(reload.KeepsRoles(ctx) && server.SurvivesDemotion)
		drains.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, timeout(group))
			defer cancel()

			// A timeout needs no handling, because the dry run counts what is left.
			if server.keepsRole.Load() {
				server.drainEngine(ctx)
			} else {
				_ = server.Drain(ctx)
			}
			_ = server.awaitHandover(ctx)
			wouldCut.Add(int64(server.cutByReload()))
		})
	}
	drains.Wait()
	return wouldCut.Load(), g.endQuiesce
}

// drainEngine is Drain for a server that keeps its role. It waits only for the work of an inference
// engine, which would delay the canary by which the next process finds the server ready, and for
// the start of responses on the server's own stateless paths.
func (s *Server) drainEngine(ctx context.Context) {
	var mover sync.WaitGroup
	defer mover.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	hasEngine := !kinds.Of(s.Kind).Generic
	if hasEngine {
		mover.Go(func() { _ = s.Drain(ctx) })
	}
	_ = retry.Poll(ctx, protocol.MovePoll, func() bool {
		drained := true
		for _, attempt := range s.runningAttempts() {
			request := attempt.Request
			isOwn := attempt.Kind() == attempts.Balanced && request.Info.DeclaredStateless && !request.Info.Generates
			switch {
			case isOwn && request.Answered.Load():
				s.gate.cfg.Attempts.Detach(attempt) // no other server could continue it
			case isOwn, hasEngine && attempt.Kind() == attempts.Leased && request.Info.NeedsEngine:
				drained = false
			}
		}
		return drained
	})
}

// lostRole reports whether a reload has kept the server's attempts, and another node has been
// granted the group since.
func (s *Server) lostRole() bool {
	cfg := s.gate.cfg
	if !s.keepsRole.Load() || !cfg.Cluster.Following() {
		return false
	}
	holder := cfg.Cluster.Primary(s.Group).Holder
	return holder != "" && holder != cfg.Node+protocol.SuccessorSuffix
}

// awaitHandover waits for the server's balanced attempts. If it is the only server, new requests are
// held meanwhile. So if it keeps running, only the attempts that would not survive are waited for.
func (s *Server) awaitHandover(ctx context.Context) error {
	cfg := s.gate.cfg
	isOther := func(node string) bool { return node != cfg.Node }
	if !reload.ServersKept(ctx) || slices.ContainsFunc(cfg.Cluster.Members(s.Group), isOther) {
		return s.awaitBalanced(ctx)
	}

	mustEnd := func(attempt *exchange.Attempt) bool {
		return attempt.Kind() == attempts.Balanced && !s.outlivesReload(attempt)
	}
	return retry.Poll(ctx, protocol.MovePoll, func() bool {
		return !slices.ContainsFunc(s.runningAttempts(), mustEnd) && s.cutByReload() == 0
	})
}

// cutByReload counts the attempts whose clients a reload could give an error.
func (s *Server) cutByReload() (cut int) {
	event := exchange.Event{Event: attempts.Reloading, DryRun: true}
	if !s.keepsRole.Load() {
		return s.Raise(event)[attempts.Cut]
	}
	for _, attempt := range s.runningAttempts() {
		if attempt.Kind() == attempts.Balanced && attempt.Request.Owner.Handle(attempt, event) == attempts.Cut {
			cut++
		}
	}
	return cut
}

// outlivesReload reports whether KeepUnstreamed keeps an attempt.
func (s *Server) outlivesReload(attempt *exchange.Attempt) bool {
	// The next process will not know of it. So the server must show it in its counters, and queue what
	// it gets on top of it.
	showsItsQueue := kinds.Of(s.Kind).Capacity.LoadPath != "" && s.status().Steps > 0
	isUnstreamed := attempt.Kind() == attempts.Balanced && !attempt.Request.Info.Streams
	return isUnstreamed && s.SurvivesDemotion && showsItsQueue
}

// KeepUnstreamed lets the balanced requests that are not streamed outlive a reload. On another
// server they would have to start over. If the reload restarts their server, they still can.
func (g *Gate) KeepUnstreamed() {
	for _, server := range g.servers {
		for _, attempt := range server.runningAttempts() {
			if server.outlivesReload(attempt) {
				g.cfg.Attempts.Detach(attempt)
			}
		}
	}
}

// endQuiesce returns the servers to service, and wakes the held requests.
func (g *Gate) endQuiesce() {
	for _, server := range g.servers {
		server.slots.withdrawn.Add(-1)
	}
	g.quiesced.Store(false)
	g.cfg.Cluster.Notify()
}
