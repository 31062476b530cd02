// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
)

const (
	// fuse is how long a fatal request runs before its server crashes.
	fuse = 300 * ms
	// promptSteps is how many steps a conversation's prompt takes unless it is cached.
	promptSteps = 4
)

// engine is a model server with a batching scheduler like vLLM's: a number of seats, priorities,
// and one adapter at a time. Requests that wait for the adapter slot do not block those behind
// them.
type engine struct {
	run     *run
	name    string
	address net.Addr
	wake    chan struct{}

	mu sync.Mutex
	// http is nil while the server is down.
	http             *http.Server
	seats            int
	waiting, running []*sequence
	gauges           []gauges
	cached           map[int]bool
	// since is when it last became able to serve, and stopped is when it hung or began a long
	// prompt, or zero.
	since, stopped time.Time
	hung           bool
	// asked is when a gate last had it render or read a prompt.
	asked time.Time
	// unreachable is set while its host is lost, and draining while it is to get no new requests.
	unreachable, draining bool
	version               string
}

type gauges struct {
	at               time.Time
	running, waiting int
	steps            uint64
}

// sequence is a request in an engine. progress receives a value for each token.
type sequence struct {
	job
	id, left int
	// unread is the number of steps until its first token.
	unread   int
	progress chan struct{}
}

func newEngine(r *run, index int) *engine {
	e := &engine{run: r, name: serverName(index), seats: r.engine.seats, wake: make(chan struct{}, 1), version: "m:v1"}
	e.start(fmt.Sprintf("127.0.0.%d:0", 1+r.hosts[index]))
	r.tasks.Go(func() { e.loop(r.ctx) })
	return e
}

func (e *engine) change(do func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	do()
}

func (e *engine) start(address string) {
	l, err := sockets.Listen(address)
	must(err)
	server := &http.Server{Handler: e}
	e.change(func() {
		e.http, e.since, e.gauges = server, time.Now(), []gauges{{steps: 1}} // the step is that of a health check
		e.cached = map[int]bool{0: true}
		if e.address == nil {
			e.address = l.Addr()
		}
	})
	e.run.tasks.Go(func() { _ = server.Serve(l) })
}

// stop reports whether the server was running.
func (e *engine) stop() bool {
	var server *http.Server
	e.change(func() {
		server, e.http = e.http, nil
		e.waiting, e.running, e.hung, e.stopped = nil, nil, false, time.Time{}
	})
	return server != nil && server.Close() == nil
}

// restart returns when the server is back.
func (e *engine) restart(after time.Duration) {
	if e.stop() && retry.Sleep(e.run.ctx, after) == nil {
		e.run.note(-1, "%s is back", e.name)
		e.start(e.address.String())
	}
}

func (e *engine) loop(ctx context.Context) {
	defer e.stop()
	for {
		takes, busy := e.schedule()
		if !busy {
			select {
			case <-e.wake:
				continue
			case <-ctx.Done():
				return
			}
		}
		if retry.Sleep(ctx, takes) != nil {
			return
		}
		e.finishStep()
	}
}

// admissible reports whether the adapter slot allows a model. It needs mu.
func (e *engine) admissible(model string) bool {
	return model == baseModel ||
		!slices.ContainsFunc(e.running, func(q *sequence) bool { return q.model != baseModel && q.model != model })
}

// schedule fills the free seats, and returns how long the step takes.
func (e *engine) schedule() (takes time.Duration, busy bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.hung {
		return 0, false
	}
	takes = e.run.engine.step
	slices.SortStableFunc(e.waiting, func(a, b *sequence) int { return a.priority - b.priority })
	e.waiting = slices.DeleteFunc(e.waiting, func(q *sequence) bool {
		if len(e.running) >= e.seats || !e.admissible(q.model) {
			return false
		}
		e.running = append(e.running, q)
		e.run.started(q.id, e.name)
		if !e.cached[q.conversation] {
			q.unread, e.cached[q.conversation] = promptSteps, true
		}
		takes += q.blocks
		if q.blocks > 0 {
			e.stopped = time.Now()
		}
		if q.fatal {
			e.run.tasks.Go(func() {
				if retry.Sleep(e.run.ctx, fuse) == nil {
					e.run.note(-1, "%s crashes with job %d", e.name, q.id)
					e.restart(e.run.engine.restart)
				}
			})
		}
		return true
	})
	e.publish(0)
	return takes, len(e.running) > 0
}

func (e *engine) finishStep() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.hung {
		return
	}
	if !e.stopped.IsZero() {
		e.stopped, e.since = time.Time{}, time.Now()
	}
	e.running = slices.DeleteFunc(e.running, func(q *sequence) bool {
		q.unread--
		if q.unread < 0 && !q.fatal {
			q.left--
			q.progress <- struct{}{}
			e.run.produced()
		}
		return q.left == 0
	})
	e.publish(1)
}

// publish updates the gauges. It needs mu.
func (e *engine) publish(steps uint64) {
	e.gauges = append(e.gauges, gauges{
		time.Now(), len(e.running), len(e.waiting), e.gauges[len(e.gauges)-1].steps + steps,
	})
}

// read returns the gauges that the server shows now.
func (e *engine) read() (_ gauges, up bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for len(e.gauges) > 1 && time.Since(e.gauges[1].at) >= e.run.engine.lag {
		e.gauges = e.gauges[1:]
	}
	return e.gauges[0], e.http != nil
}

// submit adds a request that needs so many more tokens. abort removes it.
func (e *engine) submit(id, tokens int) (progress <-chan struct{}, abort func()) {
	q := &sequence{job: e.run.jobs[id], id: id, left: tokens, progress: make(chan struct{}, tokens)}
	e.run.note(id, "reaches %s", e.name)
	e.change(func() { e.waiting = append(e.waiting, q) })
	retry.Wake(e.wake)
	return q.progress, func() {
		e.change(func() {
			is := func(other *sequence) bool { return other == q }
			e.waiting, e.running = slices.DeleteFunc(e.waiting, is), slices.DeleteFunc(e.running, is)
		})
	}
}

// serves reports whether the server has been able to work for long enough that health checks know
// it. It needs mu.
func (e *engine) serves() bool {
	return e.http != nil && e.stopped.IsZero() && !e.unreachable && !e.draining && time.Since(e.since) > 2*s
}

// hasSeat reports whether the next step would start one more request for a model. It needs mu.
func (e *engine) hasSeat(model string) bool {
	taken := len(e.running)
	for _, q := range e.waiting {
		if e.admissible(q.model) {
			taken++
		}
	}
	return taken < e.seats && e.admissible(model)
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}
