// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// Only the client's gate knows whether a stream can be continued, so a draining gate asks it.
// Older gates send no headerOrigin, and are never asked.
const (
	// headerOrigin names the client's gate in a request that may become a resumable stream.
	headerOrigin = "X-Ha-Origin"
	// headerDrain holds an action in a request, and the number of movable streams in the response.
	headerDrain = "X-Ha-Drain"
	// The actions: move no streams, all, or those that may not stay movable.
	drainCount, drainMove, drainMoveAtRisk = "count", "move", "move-at-risk"
	// headerDetach marks a request that may finish on a former primary.
	headerDetach = "X-Ha-Detach"

	// moveGrace lets short responses finish before a drain moves the others.
	moveGrace, movePoll = 500 * time.Millisecond, 100 * time.Millisecond
	// lastMove is how long before the drain timeout streams move in any case.
	lastMove = time.Second
)

var errMoved = errors.New("the primary is draining")

// startMoving moves a draining instance's streams, until stop is called.
func (g *Gate) startMoving(ctx context.Context, b *localServer) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var mover sync.WaitGroup
	mover.Go(func() {
		for pause := moveGrace; retry.Sleep(ctx, pause) == nil; pause = movePoll {
			g.moveAll(ctx, b)
		}
	})
	return func() { cancel(); mover.Wait() }
}

// moveAll moves the streams that gain from it. A moved stream waits for the end of the drain, so
// while an unmovable request prolongs that, streams run on for as long as they safely can.
func (g *Gate) moveAll(ctx context.Context, b *localServer) {
	running := map[string]int{}
	for _, x := range b.exchanges() {
		switch {
		case x.wasCut():
		case x.peer:
			running[x.origin]++
		default:
			running[g.cfg.Node]++
		}
	}
	deadline, limited := ctx.Deadline()
	switch left := time.Until(deadline); {
	case limited && left <= lastMove, g.askAllToMove(ctx, running, b, drainCount):
		g.askAllToMove(ctx, running, b, drainMove)
	case limited && left <= g.cfg.Limits.HoldTime/2: // the other half is for the promotion
		g.askAllToMove(ctx, running, b, drainMoveAtRisk)
	}
}

// askAllToMove takes the number of requests by their origin, and reports whether all are movable.
func (g *Gate) askAllToMove(ctx context.Context, running map[string]int, b *localServer, action string) bool {
	var asking sync.WaitGroup
	var unmovable atomic.Bool
	for origin, n := range running {
		asking.Go(func() {
			if origin == "" || g.askToMove(ctx, origin, b, action) < n {
				unmovable.Store(true)
			}
		})
	}
	asking.Wait()
	return !unmovable.Load()
}

func (b *localServer) exchanges() []*exchange {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Keys(b.running))
}

// askToMove returns how many of its streams at b a node's gate can move, or 0 if it does not respond.
func (g *Gate) askToMove(ctx context.Context, node string, b *localServer, action string) int {
	if node == g.cfg.Node {
		return g.moveStreams(b.Group, b.exchanges(), action)
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	peer, _ := g.cfg.Cluster.Peer(node) // the dial fails if it is unknown
	req := &http.Request{Method: http.MethodGet, URL: &url.URL{Scheme: "http", Host: peer.poolName(node), Path: "/"}, Header: http.Header{
		headerPass: {peer.Pass}, headerGroup: {b.Group}, headerOrigin: {g.cfg.Node}, headerDrain: {action},
	}}
	res, err := g.peers.http1.RoundTrip(req.WithContext(ctx))
	if err != nil {
		return 0
	}
	_ = res.Body.Close() // there is none
	n, _ := strconv.Atoi(res.Header.Get(headerDrain))
	return n
}

// serveDrain serves a draining gate's request, and reports whether r is one.
func (g *Gate) serveDrain(w http.ResponseWriter, r *http.Request) bool {
	action, group := r.Header.Get(headerDrain), r.Header.Get(headerGroup)
	if action == "" || !g.fromGate(r) {
		return false
	}
	var running []*exchange
	g.mu.Lock()
	for x, at := range g.remote {
		if x.Group == group && at.epoch != 0 && at.node == r.Header.Get(headerOrigin) {
			running = append(running, x)
		}
	}
	g.mu.Unlock()
	w.Header().Set(headerDrain, strconv.Itoa(g.moveStreams(group, running, action)))
	return true
}

// moveStreams counts the streams that any ready standby could take over. It cancels the attempts of
// those that the action selects.
func (g *Gate) moveStreams(group string, running []*exchange, action string) (n int) {
	var models []string
	for _, node := range g.cfg.Cluster.Standbys(group) {
		models = append(models, g.modelOf(group, node))
	}
	models = slices.Compact(models)
	for _, x := range running {
		x.mu.Lock()
		s := x.stream
		x.mu.Unlock()
		if x.mayDetach {
			continue
		}
		if s == nil && len(models) > 0 && x.moveQueued(action) || s != nil && len(models) == 1 && s.move(models[0], action) {
			n++
		}
	}
	return n
}

// moveQueued is move for a stream without response headers, such as one in the server's queue. A
// request for a whole response stays, because it may be nearly done.
func (x *exchange) moveQueued(action string) bool {
	if !x.resends || !x.Streams {
		return false
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	queued := !x.answered.Load() && x.cut == nil && x.try != nil
	if queued && action != drainCount {
		x.cut = errMoved
		x.try(errMoved)
	}
	return queued
}

func (s *resumable) move(model, action string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.active {
		return false
	}
	s.pollProbe()
	movable := s.model == model && s.stream.MovableSoon()
	if movable && s.stream.Movable() && (action == drainMove || action == drainMoveAtRisk && s.stream.AtRisk()) {
		s.active = false
		s.x.cancel(errMoved)
	}
	return movable
}

// detach lets the requests of routes with a standby fallback outlive the lease. It runs only at the
// drain timeout, because a stop or a rollout may end the server right after the drain.
func (b *localServer) detach() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for x := range b.running {
		if x.mayDetach && b.SurvivesDemotion {
			x.detached.Store(true)
			b.remove(x)
		}
	}
}
