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
	// maxRanks is the most data-parallel engines in a server.
	maxRanks = 4
	// noJob is the job of a request that no client has sent, such as a canary.
	noJob = -1
)

// engine is a model server with a batching scheduler like vLLM's: a number of seats, priorities,
// and one adapter at a time. Requests that wait for the adapter slot do not block those behind
// them. Its data-parallel engines are called ranks, and divide the seats among them.
type engine struct {
	run     *run
	name    string
	address net.Addr
	wake    chan struct{}

	mu sync.Mutex
	// http is nil while the server is down.
	http *http.Server
	// exited is closed when the current process exits.
	exited chan struct{}
	seats  int
	// requests has all that the front end has received and not fully answered.
	requests []*sequence
	waiting  []*sequence
	running  []*sequence
	// unflushed have ended at endedAt. The HTTP server has yet to write the ends of their responses then.
	unflushed []*sequence
	endedAt   time.Time
	// queuedFor is for how long it has been full and had a queue.
	queuedFor time.Duration
	// lastRank got the latest request.
	lastRank int
	// busySince is when each rank last got a client's request while it had none.
	busySince [maxRanks]time.Time
	// counters are the current ones, and gauges their history, of which the server shows an old
	// entry.
	counters [maxRanks]counters
	gauges   []gauges
	cached   map[int]bool
	// since is when it last became able to serve.
	since time.Time
	// backAt is when its latest restart ends.
	backAt time.Time
	// asked is when a gate last had it render or read a prompt.
	asked time.Time
	// computedAt is when it last finished a step for a client.
	computedAt time.Time
	// outputAt is when it last sent a part of an answer.
	outputAt time.Time
	// largestAnswered is the size of the largest request that the process has answered.
	largestAnswered int
	stall           stall
	defect          defect
	// unreachable is set while its host is lost.
	unreachable bool
	// draining is set while it is to get no new requests.
	draining bool
	// yielding is set while it is a spare that must leave its GPU to another group.
	yielding bool
	// drainBegan is when its last drain began.
	drainBegan time.Time
	// gpuWanted is set if its drain began because another group had lost a server.
	gpuWanted bool
	// vacated is set while it is a spare that must not run.
	vacated bool
	version string
}

// counters are the metrics of a rank.
type counters struct {
	running  int
	waiting  int
	steps    int
	admitted int
	finished int
}

type gauges struct {
	at    time.Time
	ranks [maxRanks]counters
}

// sequence is a request in an engine.
type sequence struct {
	job
	id   int
	rank int
	// size is that of the request's body.
	size int
	// left is the number of tokens that it still needs.
	left int
	// unread is the number of steps until its first token.
	unread int
	// computed is the time that its steps have taken. It is lost with the server, unless it is streamed.
	computed time.Duration
	// progress receives a value for each token.
	progress chan struct{}
	// ended is closed when the request has left the server.
	ended   chan struct{}
	arrived time.Time
	// busySince is that of its rank when it arrived.
	busySince time.Time
	// outputAt is when the server last sent a part of its answer, or zero.
	outputAt time.Time
	// revealsSeats is set if it found the server full before gates could know its number of seats.
	revealsSeats bool
	// disturbed is set once the server has given gates a reason to send it elsewhere.
	disturbed bool
}

func newEngine(r *run, index int) *engine {
	e := &engine{
		run:     r,
		name:    serverName(index),
		seats:   r.engine.seats,
		wake:    make(chan struct{}, 1),
		exited:  make(chan struct{}),
		version: "m:v1",
	}
	e.start(fmt.Sprintf("127.0.0.%d:0", 1+r.hosts[index]))
	r.tasks.Go(func() { e.loop(r.ctx) })
	return e
}

func (e *engine) change(do func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	do()
}

// start opens the server's port, unless it is open or the server must not run.
func (e *engine) start(address string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.http != nil || e.vacated {
		return
	}
	l, err := sockets.Listen(address)
	must(err)
	if e.address == nil {
		e.address = l.Addr()
	}
	server := &http.Server{Handler: e}
	e.http = server
	e.since = time.Now()
	e.counters = [maxRanks]counters{}
	e.gauges = []gauges{{}}
	e.cached = map[int]bool{0: true}
	e.largestAnswered = 0
	e.run.tasks.Go(func() { _ = server.Serve(l) })
}

// stop reports whether the server was running.
func (e *engine) stop() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.http == nil {
		return false
	}
	_ = e.http.Close()
	e.http = nil
	if time.Now().Equal(e.endedAt) {
		for _, q := range e.unflushed {
			e.noteDisturbance(q)
		}
	}
	for _, q := range e.requests {
		e.noteDisturbance(q)
		if q.id != noJob {
			e.run.change(func() { e.run.results[q.id].delivery.lostServers++ })
		}
	}
	for _, q := range e.running {
		if q.id != noJob && !q.stream {
			e.run.change(func() { e.run.results[q.id].unavoidable += q.computed })
		}
	}
	e.requests = nil
	e.waiting = nil
	e.running = nil
	e.stall = stall{}
	if !e.defect.lasting {
		e.defect = defect{}
	}
	close(e.exited)
	e.exited = make(chan struct{})
	return true
}

// process returns a channel that is closed when the current process exits. A process that loads
// its model counts from the exit of the one before.
func (e *engine) process() <-chan struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.exited
}

// restart returns when the server is back.
func (e *engine) restart(after time.Duration) {
	if e.stop() {
		e.startAfter(after)
	}
}

func (e *engine) startAfter(loading time.Duration) {
	e.change(func() { e.backAt = time.Now().Add(loading) })
	if retry.Sleep(e.run.ctx, loading) == nil {
		e.run.note(-1, "%s is back", e.name)
		e.start(e.address.String())
	}
}

func (e *engine) loop(ctx context.Context) {
	defer e.stop()
	for {
		exited := e.process()
		takes, busy := e.schedule()
		if !busy {
			select {
			case <-e.wake:
				continue
			case <-ctx.Done():
				return
			}
		}
		if retry.SleepOrWake(ctx, takes, exited) != nil {
			return
		}
		e.finishStep()
	}
}

// admissible reports whether the adapter slot of a rank allows a model. It needs mu.
func (e *engine) admissible(model string, rank int) bool {
	hasOtherAdapter := func(q *sequence) bool { return q.rank == rank && q.model != baseModel && q.model != model }
	return model == baseModel || !slices.ContainsFunc(e.running, hasOtherAdapter)
}

// schedule fills the free seats, and returns how long the step takes.
func (e *engine) schedule() (takes time.Duration, busy bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	takes = e.run.engine.step
	if e.defect.kind == slowdown {
		takes *= slowdownFactor
	}

	taken := countByRank(e.running)
	seatsPerRank := e.seats / e.run.engine.rankCount()
	slices.SortStableFunc(e.waiting, func(a, b *sequence) int { return a.priority - b.priority })
	e.waiting = slices.DeleteFunc(e.waiting, func(q *sequence) bool {
		if taken[q.rank] >= seatsPerRank || e.stall.hung[q.rank] || !e.admissible(q.model, q.rank) {
			return false
		}
		taken[q.rank]++
		takes += q.blocks
		e.admit(q)
		return true
	})
	e.publish()
	return takes, slices.ContainsFunc(e.running, func(q *sequence) bool { return !e.stall.hung[q.rank] })
}

// admit gives a request a seat. It needs mu.
func (e *engine) admit(q *sequence) {
	e.running = append(e.running, q)
	e.counters[q.rank].admitted++
	if q.id != noJob {
		e.noteSeat(q)
		e.run.started(q.id, e.name)
	}
	if !e.cached[q.conversation] {
		q.unread = promptSteps
		e.cached[q.conversation] = true
	}
	if q.blocks > 0 {
		e.stall = stall{began: time.Now(), cause: q, longPrompt: true}
	}
	if q.fatal {
		e.run.tasks.Go(func() {
			if retry.Sleep(e.run.ctx, fuse) == nil && e.stop() {
				e.run.note(-1, "%s crashes with job %d", e.name, q.id)
				e.run.noteCrash(q.id)
				e.startAfter(e.run.engine.restart)
			}
		})
	}
}

// beginDrain needs mu. A drain may be over before the next sample, so it notes its requests itself.
func (e *engine) beginDrain() {
	e.draining = true
	e.drainBegan = time.Now()
	for _, q := range e.requests {
		e.noteDisturbance(q)
	}
}

func (e *engine) finishStep() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.stall.longPrompt {
		e.endStall()
	}
	for rank, running := range countByRank(e.running) {
		if running > 0 && !e.stall.hung[rank] {
			e.counters[rank].steps++
		}
	}
	e.running = slices.DeleteFunc(e.running, func(q *sequence) bool {
		if !e.stall.hung[q.rank] {
			e.advance(q)
		}
		return q.left == 0
	})
	e.publish()
}

// advance does one step's work for a request. It needs mu.
func (e *engine) advance(q *sequence) {
	if q.id != noJob {
		e.computedAt = time.Now()
	}
	q.computed += e.run.engine.step
	q.unread--
	if q.unread >= 0 || q.fatal {
		return
	}
	q.left--
	q.progress <- struct{}{}
	if q.id != noJob {
		e.run.produced()
	}
	if q.left == 0 {
		e.counters[q.rank].finished++
	}
}

func countByRank(sequences []*sequence) (counts [maxRanks]int) {
	for _, q := range sequences {
		counts[q.rank]++
	}
	return counts
}

// publish updates the gauges. Those of a hung rank stay as they were. It needs mu.
func (e *engine) publish() {
	running := countByRank(e.running)
	waiting := countByRank(e.waiting)
	for rank := range e.counters {
		if !e.stall.hung[rank] {
			e.counters[rank].running = running[rank]
			e.counters[rank].waiting = waiting[rank]
		}
	}
	e.gauges = append(e.gauges, gauges{time.Now(), e.counters})
	e.dropOldGauges()
}

// dropOldGauges leaves the gauges that the server shows now at the front. It needs mu.
func (e *engine) dropOldGauges() {
	for len(e.gauges) > 1 && time.Since(e.gauges[1].at) >= e.run.engine.lag {
		e.gauges = e.gauges[1:]
	}
}

// read returns the gauges that the server shows now.
func (e *engine) read() (_ gauges, up bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.dropOldGauges()
	return e.gauges[0], e.http != nil
}

// receive registers a request that has reached the server's port. Like vLLM, it chooses the rank
// with the fewest requests. The caller must call remove.
func (e *engine) receive(q *sequence) {
	e.mu.Lock()
	defer e.mu.Unlock()
	load := countByRank(e.requests)
	ranks := e.run.engine.rankCount()
	q.rank = (e.lastRank + 1) % ranks
	for rank := range ranks {
		if load[rank] < load[q.rank] {
			q.rank = rank
		}
	}
	e.lastRank = q.rank

	if q.id == noJob {
		e.run.note(logLine, "engine %d of %s gets a canary of %d tokens", q.rank, e.name, q.tokens)
	}

	q.arrived = time.Now()
	occupiesRank := func(other *sequence) bool {
		showsProgress := e.run.engine.kind != chatServer || other.stream || other.vector
		return other.rank == q.rank && other.id != noJob && showsProgress
	}
	if !slices.ContainsFunc(e.requests, occupiesRank) {
		e.busySince[q.rank] = q.arrived
	}
	q.busySince = e.busySince[q.rank]
	q.revealsSeats = !e.hasSeat(baseModel) && !e.run.seatsKnown()
	q.ended = make(chan struct{})
	e.requests = append(e.requests, q)
	if e.stall.hung[q.rank] {
		e.stall.met = true
	}
}

// submit passes a request that needs so many tokens to the scheduler.
func (e *engine) submit(q *sequence, tokens int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !slices.Contains(e.requests, q) {
		return // its process has exited
	}
	q.left = tokens
	q.progress = make(chan struct{}, tokens)
	e.waiting = append(e.waiting, q)
	retry.Wake(e.wake)
}

// remove ends a request, whether or not it has finished.
func (e *engine) remove(q *sequence) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.noteDisturbance(q)
	is := func(other *sequence) bool { return other == q }
	e.requests = slices.DeleteFunc(e.requests, is)
	e.waiting = slices.DeleteFunc(e.waiting, is)
	e.running = slices.DeleteFunc(e.running, is)
	close(q.ended)
	if q.id != noJob && q.left == 0 {
		e.run.change(func() { e.run.results[q.id].delivery.finished = true })
		e.noteUnflushed(q)
	}
	if q.id != noJob && q.left > 0 {
		e.run.note(q.id, "leaves %s with %d tokens to go", e.name, q.left)
		e.noteEvictedToolCall(q)
		e.noteLostQueueRace(q)
	}
}

// works reports whether the server gives right answers to requests that gates may send it. It needs
// mu.
func (e *engine) works() bool {
	return e.http != nil && e.stall.began.IsZero() && e.defect.kind == "" && !e.unreachable && !e.draining
}

// serves reports whether the server has worked for long enough that health checks know it. It needs
// mu.
func (e *engine) serves() bool { return e.works() && time.Since(e.since) > 2*s }

// hasSeat reports whether the next step would start one more request for a model. It needs mu.
func (e *engine) hasSeat(model string) bool {
	taken := len(e.running)
	for _, q := range e.waiting {
		if e.admissible(q.model, q.rank) || e.run.engine.hardLimit() {
			taken++
		}
	}
	for rank := range e.run.engine.rankCount() {
		if e.admissible(model, rank) {
			return taken < e.seats
		}
	}
	return false
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}
