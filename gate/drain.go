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
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// Only the client's gate knows whether a stream can be continued, so a draining gate asks it.
// Older gates send no headerOrigin, and are never asked.
const (
	// headerOrigin names the client's gate in a request that may become a resumable stream.
	headerOrigin = "X-Ha-Origin"
	// headerDrain holds drainCount or drainMove in a request, and the number of movable streams in
	// the response.
	headerDrain           = "X-Ha-Drain"
	drainCount, drainMove = "count", "move"
	// headerDetach marks a request that may finish on a former primary.
	headerDetach = "X-Ha-Detach"

	// moveGrace lets short responses finish before a drain moves the others.
	moveGrace, movePoll = 500 * time.Millisecond, 100 * time.Millisecond
)

var errMoved = errors.New("the primary is draining")

// startMoving moves a draining instance's streams, until stop is called.
func (g *Gate) startMoving(ctx context.Context, b *beside) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var mover sync.WaitGroup
	mover.Go(func() {
		for pause := moveGrace; retry.Sleep(ctx, pause) == nil; pause = movePoll {
			g.moveAll(ctx, b)
		}
	})
	return func() { cancel(); mover.Wait() }
}

// moveAll moves the running requests if all of them can move. Otherwise the drain goes on, and
// moved streams would only wait for its end.
func (g *Gate) moveAll(ctx context.Context, b *beside) {
	running := map[string]int{}
	for _, x := range b.exchanges() {
		if !x.peer {
			running[g.cfg.Node]++
		} else if !x.wasCut() {
			running[x.origin]++
		}
	}
	for origin, n := range running {
		if origin == "" || g.askToMove(ctx, origin, b, drainCount) < n {
			return
		}
	}
	for origin := range running {
		g.askToMove(ctx, origin, b, drainMove)
	}
}

func (b *beside) exchanges() []*exchange {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Keys(b.running))
}

// askToMove returns how many of its streams at b a node's gate can move, or 0 if it does not respond.
func (g *Gate) askToMove(ctx context.Context, node string, b *beside, action string) int {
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

// moveStreams counts the streams that any ready standby could take over. With drainMove it also
// cancels their attempts.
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
		if s != nil && !x.mayDetach && len(models) == 1 && s.move(models[0], action) {
			n++
		}
	}
	return n
}

func (s *resumable) move(model, action string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.active {
		return false
	}
	s.pollProbe()
	movable := s.model == model && s.stream.Movable()
	if movable && action == drainMove {
		s.active = false
		s.x.cancel(errMoved)
	}
	return movable
}

// detach lets the requests of routes with a standby fallback outlive the lease. It runs only at the
// drain timeout, because a stop or a rollout may end the server right after the drain.
func (b *beside) detach() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for x := range b.running {
		if x.mayDetach && b.SurvivesDemotion {
			x.detached.Store(true)
			b.remove(x)
		}
	}
}
