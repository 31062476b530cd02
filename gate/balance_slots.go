// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/servers"
)

// InstanceStatus is what a node's health checks know about its model server.
type InstanceStatus struct {
	// Model is its version now, in the form of Config.Model.
	Model string
	// Failed is set if it is down or hung.
	Failed bool
	// Isolated is set while a drill cuts its node off. Gates then move their balanced requests away.
	Isolated bool
	// Running and Queued are the requests that the server itself reports.
	Running, Queued int
	// Steps grows with the engine's work, and is 0 if the server does not count that. Still is for how
	// long its counters have not changed while it reports requests.
	Steps uint64
	Still time.Duration
	// Coarse is set if Steps may stand still while it works. Then only a stream can show a stall.
	Coarse bool
	// Incoming is set if a rollout is moving the group to this version, and Reverting if one is rolling it back.
	Incoming, Reverting bool
}

func (b *localServer) status() InstanceStatus {
	if b.Status == nil {
		return InstanceStatus{}
	}
	return b.Status()
}

// slots is the state with which the local server admits and measures balanced requests from all gates.
type slots struct {
	// cordoned and withdrawn count the calls of Cordon and Withdraw that are in effect.
	cordoned, withdrawn atomic.Int64
	// probeWanted wakes probeLoad.
	probeWanted chan struct{}

	// mu guards the fields below, and serializes admissions.
	mu       sync.Mutex
	meter    balance.Meter
	overflow balance.Overflow
	window   balance.Window
	stall    balance.Stall
	// oneStep is the rate of responses that take a single batch, such as embeddings.
	oneStep balance.Rate
	// senders are the gates that have sent requests.
	senders balance.Clients
	// mixed is when it last had requests for several models.
	mixed time.Time
}

const (
	// mixedMemory is how long a server's counts may still include requests for another model.
	mixedMemory = 5 * time.Second
	// stepTime is how early a request must reach vLLM or SGLang so that it does not miss their next batch.
	stepTime = 400 * time.Millisecond
)

// queueShowsLimit reports whether a queue at the server means that it is full. A request that waits
// for an adapter is in the queue too, and others pass it. It needs mu.
func (s *slots) queueShowsLimit(now time.Time) bool { return now.Sub(s.mixed) > mixedMemory }

func newSlots(in Instance) slots {
	if in.Capacity > 0 || servers.Of(in.Kind).Capacity.LoadPath == "" {
		return slots{}
	}
	return slots{probeWanted: make(chan struct{}, 1), window: balance.SlowStart()}
}

// awaitBalanced waits until the server has no balanced attempts.
func (b *localServer) awaitBalanced(ctx context.Context) error {
	return b.attempts.Wait(ctx, b.key(), func(c attempts.Count) bool { return c.Balanced == 0 })
}

// demoting reports whether a demotion that would end the server's requests is in progress.
func (b *localServer) demoting() bool {
	return !b.SurvivesDemotion && b.Available != nil && !b.Available()
}

// report describes the local server. b may be nil.
func (b *localServer) report() balance.Report {
	if b == nil {
		return balance.Report{}
	}
	now, status := time.Now(), b.status()
	r := balance.Report{Running: b.count().Load(), Capacity: b.capacity(), Weight: cmp.Or(b.Weight, 1), StoresNothing: b.storesNothing.Load()}
	r.Draining = b.demoting() || status.Isolated || b.slots.withdrawn.Load() > 0
	r.Accepting = b.Ready() && !r.Draining && b.slots.cordoned.Load() == 0
	b.describe(&r)
	b.slots.mu.Lock()
	defer b.slots.mu.Unlock()
	r.Pace, r.Window = b.slots.meter.Pace(now), cmp.Or(b.Capacity, int(b.reportedCapacity.Load()))
	r.Stalled, r.Shared = b.stalled(now, status, 0), b.slots.senders.Besides(localGate, now)
	kind := servers.Of(b.Kind).Capacity
	fixed := b.Capacity > 0 || r.Window > 0 && kind.Fixed
	if learned := b.slots.window.Size; !b.slots.queueShowsLimit(now) && (!fixed || kind.LoadPath != "") {
		r.Capacity, r.Window, r.Mixed = 0, 0, true
	} else if !fixed && learned > 0 && (r.Window == 0 || learned < r.Window) {
		r.Window, r.Learned = learned, true
	} else if r.Window > 0 && kind.LoadPath != "" {
		r.Window += min(r.Window, int(b.slots.oneStep.PerSecond(now)*stepTime.Seconds()))
	}
	return r
}

// stalled reports whether the engine has stopped. waited is the longest wait of a request. It needs slots.mu.
func (b *localServer) stalled(now time.Time, s InstanceStatus, waited time.Duration) bool {
	if s.Failed {
		s.Steps = 0
	}
	return b.slots.stall.Observe(now, balance.Work{Steps: s.Steps, Parts: b.parts.Load(), Busy: s.Running+s.Queued > 0, Still: s.Still, Waited: waited})
}

// localGate stands for this gate among those that send requests. No node has that ID.
const localGate = "/"

// reportTo is report with the part of the load that a gate has sent. b may be nil.
func (b *localServer) reportTo(gate string) balance.Report {
	r := b.report()
	if b != nil {
		r.Running, r.Own, r.Others = b.loadFrom(gate)
		r.Shared = b.sharedWith(gate)
	}
	return r
}

// sharedWith reports whether any other gate than that one has sent requests lately.
func (b *localServer) sharedWith(gate string) bool {
	b.slots.mu.Lock()
	defer b.slots.mu.Unlock()
	return b.slots.senders.Besides(gate, time.Now())
}

// loadFrom counts the requests that use the server's capacity, those of them from a gate, and the
// other gates that have some. All requests under the lease or from older gates count as one gate's.
func (b *localServer) loadFrom(gate string) (all, own, others int) {
	byGate := map[string]int{}
	for _, a := range b.attempts.At(b.key()) {
		switch kind := a.Kind(); {
		case kind == attempts.Leased:
			byGate[""]++
		case kind == attempts.Unleased, !a.Slot:
			continue
		default:
			byGate[a.Request.sender()]++
		}
		all++
	}
	own = byGate[gate]
	delete(byGate, gate)
	return all, own, len(byGate)
}

// sender is the gate of a balanced request's client.
func (x *exchange) sender() string {
	if x.peer {
		return x.balanced.gate
	}
	return localGate
}

// observeWork is the watcher's look at the server's attempts.
func (b *localServer) observeWork(running []*liveAttempt, now time.Time) {
	status, model, mixed, waited := b.status(), "", false, time.Duration(0)
	for _, a := range running {
		if x := a.Request; x.RunsModel {
			model = cmp.Or(model, x.ModelName)
			mixed = mixed || x.ModelName != model && x.ModelName != ""
			if since := a.WaitingSince(); since != 0 && a.Kind() == attempts.Balanced && (!status.Coarse || x.Streams && x.answered.Load()) {
				waited = max(waited, now.Sub(time.Unix(0, since)))
			}
		}
	}
	b.slots.mu.Lock()
	if b.stalled(now, status, waited); mixed {
		b.slots.mixed = now
	}
	b.slots.mu.Unlock()
	b.observe(now)
}

// observe updates the server's window.
func (b *localServer) observe(now time.Time) {
	status := b.status()
	b.slots.mu.Lock()
	defer b.slots.mu.Unlock()
	if !b.slots.queueShowsLimit(now) {
		return
	}
	count := b.count()
	if b.slots.window.Observe(now, status.Running, status.Queued, count.Load()); count.Slots > 0 && b.slots.window.WantsProbe(count.Load()) {
		retry.Wake(b.slots.probeWanted)
	}
}

// admits reports whether the server has room for a request. It needs slots.mu.
func (b *localServer) admits(x *exchange, running int) bool {
	p := &x.balanced.placement
	if !p.waited {
		return b.slots.overflow.Admit(p.conversation, running, p.limit)
	} else if p.limit == 0 || running < p.limit {
		return true
	}
	_, own, others := b.loadFrom(x.sender())
	return balance.BelowShare(own, others, p.limit)
}

// takeSlot admits a balanced request. The caller ends the attempt if it fails.
func (b *localServer) takeSlot(x *exchange) *failure {
	s, capacity := &b.slots, b.capacity()
	s.mu.Lock()
	running := b.count().Load()
	if x.needsSlot() && x.RunsModel {
		s.senders.Note(x.sender(), time.Now())
	}
	if x.needsSlot() && !b.admits(x, running) {
		s.mu.Unlock()
		return refuseAs(refusedFull, reasonFull)
	}
	b.attempts.Add(x.attempt)
	s.window.Admit()
	s.mu.Unlock()
	b.observe(time.Now())
	if x.balanced.began = time.Now(); capacity > 0 && running >= capacity {
		x.balanced.began = time.Time{}
	}
	if x.needsSlot() {
		x.resumeWarming = b.warming.Yield()
	}
	// These checks come last, so that no request slips in behind a drain.
	otherModel := b.Status != nil && b.Status().Model != x.balanced.model
	return failureIf(s.cordoned.Load() > 0 || s.withdrawn.Load() > 0 || b.demoting() || !b.Ready() || otherModel, "the model server is draining or not ready")
}

// Cordon keeps new balanced requests from the local instance of a group until restore is called. It
// waits until the running ones have finished or ctx ends, and neither moves nor cuts them.
func (g *Gate) Cordon(ctx context.Context, group string) (restore func()) {
	b := g.local[group]
	if b == nil {
		return func() {}
	}
	b.slots.cordoned.Add(1)
	_ = b.awaitBalanced(ctx) // the rest keep running
	return func() { b.slots.cordoned.Add(-1) }
}

// Withdraw keeps balanced requests from the local instance of a group until restore is called. It
// waits for the running ones to finish or move, and cuts them when ctx ends.
func (g *Gate) Withdraw(ctx context.Context, group string) (restore func()) {
	b := g.local[group]
	if b == nil {
		return func() {}
	}
	if b.slots.withdrawn.Add(1); b.awaitBalanced(ctx) != nil {
		b.raise(event{Event: attempts.WithdrawalExpired})
	}
	return func() { b.slots.withdrawn.Add(-1) }
}

// measure records the server's pace from a response, whose body it returns.
func (s *slots) measure(x *exchange, res *http.Response, body io.Reader) io.Reader {
	s.mu.Lock()
	defer s.mu.Unlock()
	now, began := time.Now(), x.balanced.began
	if res.StatusCode == http.StatusInternalServerError && !x.badInput.Load() {
		s.meter.Failures.Add(now, 0)
	}
	if res.StatusCode != http.StatusOK {
		return body
	}
	if s.meter.Failures = nil; x.Generates && x.Dialect.Frames(res) {
		return &pacedStream{Reader: body, slots: s}
	} else if !began.IsZero() {
		s.meter.Responses.Add(now, now.Sub(began))
	}
	if !x.Generates {
		s.oneStep = s.oneStep.Add(now)
	}
	return body
}

// pacedStream measures the wait for a stream's events. The time of a slow client does not count.
type pacedStream struct {
	io.Reader
	slots           *slots
	waited, longest time.Duration
	events          int
}

func (p *pacedStream) Read(buffer []byte) (int, error) {
	const minEvents, maxEvents = 8, 64 // per sample
	began := time.Now()
	n, err := p.Reader.Read(buffer)
	wait := time.Since(began)
	p.waited, p.longest = p.waited+wait, max(p.longest, wait)
	p.events += bytes.Count(buffer[:n], []byte("}\n"))
	if p.events >= maxEvents || p.events >= minEvents && err != nil {
		p.slots.mu.Lock()
		defer p.slots.mu.Unlock()
		// The longest wait is for the queue and the prompt.
		p.slots.meter.Events.Add(time.Now(), (p.waited-p.longest)/time.Duration(p.events-1))
		p.waited, p.longest, p.events = 0, 0, 0
	}
	return n, err
}
