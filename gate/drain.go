// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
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
	// headerLastTry marks a request that the client's gate cannot send again. Release 0.3.0 ignores it.
	headerLastTry = "X-Ha-Last-Try"

	// moveGrace lets short responses finish before a drain moves the others.
	moveGrace, movePoll = 500 * time.Millisecond, 100 * time.Millisecond
	// lastMove is how long before the drain timeout streams move in any case.
	lastMove = time.Second
)

// drain has the clients' gates move their streams off a local primary.
type drain struct {
	g      *Gate
	server *localServer
}

// start moves streams until stop is called.
func (d drain) start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var mover sync.WaitGroup
	mover.Go(func() {
		for pause := moveGrace; retry.Sleep(ctx, pause) == nil; pause = movePoll {
			d.moveAll(ctx)
		}
	})
	return func() { cancel(); mover.Wait() }
}

// moveAll moves the streams that gain from it. A moved stream waits for the end of the drain, so
// while an unmovable request prolongs that, streams run on for as long as they safely can.
func (d drain) moveAll(ctx context.Context) {
	running := map[string]int{}
	for _, a := range d.g.attempts.At(d.server.key()) {
		switch x := a.Request; {
		case a.Kind() != attempts.Leased, !a.Active():
		case x.peer:
			running[x.origin]++
		default:
			running[d.g.cfg.Node]++
		}
	}
	deadline, limited := ctx.Deadline()
	switch left := time.Until(deadline); {
	case limited && left <= lastMove, d.askAll(ctx, running, drainCount):
		d.askAll(ctx, running, drainMove)
	case limited && left <= d.g.cfg.Limits.HoldTime/2: // the other half is for the promotion
		d.askAll(ctx, running, drainMoveAtRisk)
	}
}

// askAll takes the number of requests by their origin, and reports whether all are movable.
func (d drain) askAll(ctx context.Context, running map[string]int, action string) bool {
	var asking sync.WaitGroup
	var unmovable atomic.Bool
	for origin, n := range running {
		asking.Go(func() {
			if origin == "" || d.ask(ctx, origin, action) < n {
				unmovable.Store(true)
			}
		})
	}
	asking.Wait()
	return !unmovable.Load()
}

// ask returns how many of its streams a node's gate can move.
func (d drain) ask(ctx context.Context, node, action string) int {
	if node == d.g.cfg.Node {
		return d.server.raise(d.g.drainEvent(d.server.Group, action)).movable()
	}
	if strings.HasPrefix(node, guestPrefix) {
		return d.g.guestDrains.ask(attempts.Server{Group: d.server.Group, Node: node}, action)
	}
	return d.g.peerClient.askToMove(ctx, node, d.server.Group, action)
}

// serveDrain serves a draining gate's request, and reports whether r is one.
func (g *Gate) serveDrain(w http.ResponseWriter, r *http.Request) bool {
	action := r.Header.Get(headerDrain)
	if action == "" || !g.fromGate(r) {
		return false
	}
	server := attempts.Server{Group: r.Header.Get(headerGroup), Node: r.Header.Get(headerOrigin)}
	w.Header().Set(headerDrain, strconv.Itoa(g.attempts.raise(server, g.drainEvent(server.Group, action)).movable()))
	return true
}

// drainEvent is the event for an action of headerDrain. Any ready standby may be the next primary.
func (g *Gate) drainEvent(group, action string) event {
	e := event{Event: attempts.Draining, dryRun: action != drainMove && action != drainMoveAtRisk}
	if action == drainMoveAtRisk {
		e.Event = attempts.DrainingSlowly
	}
	for _, node := range g.cfg.Cluster.Standbys(group) {
		e.successors = append(e.successors, g.modelOf(group, node))
	}
	e.successors = slices.Compact(e.successors)
	return e
}
