// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
)

const (
	// fuse is how long a fatal request runs before its server crashes.
	fuse = 300 * ms
	// promptSteps is how many steps a prefix takes unless it is cached.
	promptSteps = 4
	// maxRanks is the most data-parallel engines in a server.
	maxRanks = 4
	// noJob is the job of a request that no client has sent, such as a canary.
	noJob = -1
)

// engine is a model server with a batching scheduler like vLLM's: a number of slots, priorities,
// and one adapter at a time. Requests that wait for the adapter slot do not block those behind
// them. Its data-parallel engines are called ranks, and divide the slots among them.
type engine struct {
	// replaying is set while its node sends a client's request again.
	replaying atomic.Bool

	run     *run
	name    string
	address net.Addr
	wake    chan struct{}

	mu sync.Mutex
	// http is nil while the server is down.
	http *http.Server
	// exited is closed when the current process exits.
	exited chan struct{}
	// died is closed if its engine dies first.
	died  chan struct{}
	slots int
	// requests has all that the front end has received and not fully answered.
	requests []*sequence
	waiting  []*sequence
	running  []*sequence
	// lastRank got the latest request.
	lastRank int
	// counters are the current ones, and gauges their history, of which the server shows an old
	// entry.
	counters [maxRanks]counters
	gauges   []gauges
	// cached is the prompt cache of vLLM, and slotPrompts that of a chat server.
	cached      map[prefix]bool
	slotPrompts []prefix
	// compiled is set once it has compiled the kernel that some jobs need. That survives a restart.
	compiled bool
	// finishedJobs has an entry for each background job of the process.
	finishedJobs map[int]bool
	// since is when it last became able to serve.
	since time.Time
	// backAt is when its latest restart ends.
	backAt time.Time
	// computedAt is when it last finished a step for a client.
	computedAt time.Time
	stall      stall
	defect     defect
	// unreachable is set while its host is lost.
	unreachable bool
	// draining is set while it is to get no new requests.
	draining bool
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
	// isReplay is set if its node has sent it, to confirm a fault.
	isReplay bool
	// slot is the index of its slot in a chat server.
	slot int
	// promptTokens is the length of its prompt, which begins with prefix.
	promptTokens int
	prefix       prefix
	// queued is set once the scheduler has seen it, and has had no slot for it.
	queued bool
	// left is the number of tokens that it still needs.
	left int
	// unread is the number of steps until its first token.
	unread int
	// progress receives a value for each token.
	progress chan struct{}
	// ended is closed when the request has left the server.
	ended chan struct{}
}

func newEngine(r *run, index int) *engine {
	e := &engine{
		run:     r,
		name:    serverName(index),
		slots:   r.engine.slots,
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
	e.died = make(chan struct{})
	e.since = time.Now()
	e.counters = [maxRanks]counters{}
	e.gauges = []gauges{{}}
	e.cached = map[prefix]bool{}
	e.slotPrompts = make([]prefix, e.run.engine.slots)
	e.finishedJobs = map[int]bool{}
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
	e.run.count(restartTime, loading.Seconds())
	e.change(func() { e.backAt = time.Now().Add(loading) })
	if retry.Sleep(e.run.ctx, loading) == nil {
		e.run.note(noJob, "%s is back", e.name)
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

// schedule fills the free slots, and returns how long the step takes.
func (e *engine) schedule() (takes time.Duration, busy bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	takes = e.run.engine.step
	if e.defect.kind == slowdown {
		takes *= slowdownFactor
	}

	taken := countByRank(e.running)
	slotsPerRank := e.slots / e.run.engine.rankCount()
	slices.SortStableFunc(e.waiting, func(a, b *sequence) int { return a.priority - b.priority })
	e.waiting = slices.DeleteFunc(e.waiting, func(q *sequence) bool {
		isStuck := q.constrained && e.defect.kind == stuckGrammars
		if isStuck || taken[q.rank] >= slotsPerRank || e.stall.hung[q.rank] || !e.admissible(q.model, q.rank) {
			q.queued = true
			return false
		}
		taken[q.rank]++
		takes += e.admit(q)
		return true
	})

	busy = slices.ContainsFunc(e.running, func(q *sequence) bool { return !e.stall.hung[q.rank] })
	if !busy {
		e.publish() // the last requests may have been canceled
	}
	return takes, busy
}

// admit gives a request a slot, and returns by how much it lengthens the step. It needs mu.
func (e *engine) admit(q *sequence) (blocks time.Duration) {
	hit := e.useCache(q)
	e.running = append(e.running, q)
	e.counters[q.rank].admitted++
	if q.id != noJob {
		e.run.note(q.id, "starts on %s", e.name)
	}

	read := q.promptTokens
	if hit {
		read -= q.prefix.tokens
	} else {
		blocks = q.blocks
	}
	if !hit && q.prefix.tokens > 0 {
		q.unread = promptSteps
	}
	e.run.count(promptTokens, float64(read))
	if slices.ContainsFunc(e.requests, func(other *sequence) bool { return other.id != noJob }) {
		e.run.count(busyPromptTokens, float64(read))
	}

	if !e.compiled {
		blocks += q.compiles
	}
	if blocks > 0 {
		e.stall = stall{began: time.Now(), cause: q, inStep: true}
	}
	if memory := e.run.engine.memory; memory > 0 && len(e.running) > memory {
		e.run.tasks.Go(e.runOutOfMemory)
	}
	if q.fatal {
		e.run.tasks.Go(func() { e.crashWith(q.id) })
	}
	return blocks
}

func (e *engine) finishStep() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.stall.inStep {
		e.compiled = e.compiled || e.stall.cause.compiles > 0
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
	if q.usesCPU() {
		e.computedAt = time.Now()
	}
	q.unread--
	if q.unread >= 0 || q.fatal {
		return
	}
	q.left--
	q.progress <- struct{}{}
	e.run.count(tokensGenerated, 1)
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

// publish updates the gauges. Like vLLM and SGLang, the server does so only after a step, with the
// requests that its scheduler had seen before. Those of a hung rank stay as they were. It needs mu.
func (e *engine) publish() {
	running := countByRank(e.running)
	waiting := countByRank(slices.DeleteFunc(slices.Clone(e.waiting), func(q *sequence) bool { return !q.queued }))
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
		e.run.note(logLine, "engine %d of %s gets a request of ours: %d tokens after %d",
			q.rank, e.name, q.tokens, q.promptTokens)
	}

	q.ended = make(chan struct{})
	e.requests = append(e.requests, q)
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
	is := func(other *sequence) bool { return other == q }
	e.requests = slices.DeleteFunc(e.requests, is)
	e.waiting = slices.DeleteFunc(e.waiting, is)
	e.running = slices.DeleteFunc(e.running, is)
	close(q.ended)
	if q.id != noJob && q.left == 0 {
		e.run.change(func() { e.run.results[q.id].delivery.finished = true })
	}
	if q.id != noJob && q.left > 0 {
		e.run.note(q.id, "leaves %s with %d tokens to go", e.name, q.left)
	}
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}
