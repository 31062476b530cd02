// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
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
// pause until that process has the lease. Balanced attempts need not even pause: see KeepsBalanced.
func (g *Gate) Quiesce(ctx context.Context, timeout func(group string) time.Duration) (stuck int64, restore func()) {
	var drains sync.WaitGroup
	var wouldCut atomic.Int64
	g.quiesced.Store(true)
	for group, server := range g.servers {
		server.slots.cordoned.Add(1)
		server.keepsRole.Store(reload.KeepsRoles(ctx) && server.SurvivesDemotion)
		server.keepsBalanced.Store(reload.ServersKept(ctx) && server.canKeepBalanced())
		if !server.KeepsBalanced() {
			server.slots.withdrawn.Add(1)
		}
		drains.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, timeout(group))
			defer cancel()

			// A timeout needs no handling, because the dry run counts what is left.
			if server.keepsRole.Load() {
				server.drainEngine(ctx)
			} else {
				_ = server.Drain(ctx)
			}
			if !server.KeepsBalanced() {
				_ = server.awaitBalanced(ctx)
			}
			server.shareKept()
			wouldCut.Add(int64(server.cutByReload()))
		})
	}
	drains.Wait()
	return wouldCut.Load(), g.endQuiesce
}

// KeepsBalanced reports whether the server's balanced attempts run on through a reload, for which
// Quiesce has been called. This process then finishes them. s may be nil.
func (s *Server) KeepsBalanced() bool { return s != nil && s.keepsBalanced.Load() }

// canKeepBalanced reports whether the server has balanced attempts that could outlive this node.
func (s *Server) canKeepBalanced() bool {
	// The next process sees none of their output. So the server must show that work in its counters,
	// and queue what it gets on top of it.
	capacity := kinds.Of(s.Kind).Capacity
	showsItsQueue := (capacity.LoadPath != "" || capacity.Fixed) && s.status().Steps > 0
	return showsItsQueue && s.SurvivesDemotion && s.Count().Balanced+s.keptByEarlier() > 0
}

// keptName is the name under which a node's processes share how many balanced attempts they keep.
func (s *Server) keptName() string { return "balanced/" + s.Group }

// keptByEarlier counts the balanced attempts that the node's earlier processes have at the server.
func (s *Server) keptByEarlier() int { return s.gate.counts.Load().Others(s.keptName()) }

// shareKept updates this process's part of that count, so that a later drain waits for it.
func (s *Server) shareKept() {
	s.slots.mu.Lock()
	defer s.slots.mu.Unlock()
	kept := 0
	if s.KeepsBalanced() {
		kept = s.Count().Balanced
	}
	if kept != s.slots.sharedAsKept {
		s.slots.sharedAsKept = kept
		s.gate.counts.Load().Set(s.keptName(), kept)
	}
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
			case isOwn && s.KeepsBalanced():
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

// cutByReload counts the attempts whose clients a reload could give an error.
func (s *Server) cutByReload() (cut int) {
	event := exchange.Event{Event: attempts.Reloading, DryRun: true, SurvivesDemotion: s.SurvivesDemotion}
	for _, attempt := range s.runningAttempts() {
		kind := attempt.Kind()
		isKept := (kind == attempts.Leased && s.keepsRole.Load()) || (kind == attempts.Balanced && s.KeepsBalanced())
		if !isKept && attempt.Request.Owner.Handle(attempt, event) == attempts.Cut {
			cut++
		}
	}
	if !s.KeepsBalanced() {
		cut += s.keptByEarlier() // they have not moved, and only their process knows if they could start over
	}
	return cut
}

// endQuiesce returns the servers to service, and wakes the held requests.
func (g *Gate) endQuiesce() {
	for _, server := range g.servers {
		server.slots.cordoned.Add(-1)
		if !server.keepsBalanced.Swap(false) {
			server.slots.withdrawn.Add(-1)
		}
	}
	g.quiesced.Store(false)
	g.cfg.Cluster.Notify()
}
