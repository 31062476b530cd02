// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/internal/base/retry"
)

var errServerFailed = errors.New("the model server has failed")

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
}

func (b *localServer) status() InstanceStatus {
	if b.Status == nil {
		return InstanceStatus{}
	}
	return b.Status()
}

// slots are the balanced requests at the local server, from all gates. They run without a lease.
type slots struct {
	// mu guards the fields below.
	mu sync.Mutex
	// running has when each request began, or the zero time if it had to queue.
	running map[*exchange]time.Time
	// used counts those that need a slot, and withdrawn the calls of Withdraw that are in effect.
	used, withdrawn int
	meter           balance.Meter
	overflow        balance.Overflow
}

func (s *slots) exchanges() []*exchange {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.running))
}

func (s *slots) cut(why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for x := range s.running {
		x.cancel(why)
	}
}

// drained waits until all requests have ended or were cut.
func (s *slots) drained(ctx context.Context) error {
	return retry.Poll(ctx, overduePoll, func() bool {
		return !slices.ContainsFunc(s.exchanges(), func(x *exchange) bool { return !x.wasCut() })
	})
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
	r := balance.Report{Accepting: b.Ready(), Draining: b.demoting() || b.status().Isolated, Running: b.count(), Capacity: b.capacity(), Weight: cmp.Or(b.Weight, 1)}
	r.StoresNothing = b.storesNothing.Load()
	s := &b.slots
	s.mu.Lock()
	defer s.mu.Unlock()
	r.Draining = r.Draining || s.withdrawn > 0
	r.Accepting, r.Running, r.Pace = r.Accepting && !r.Draining, r.Running+s.used, s.meter.Pace(time.Now())
	return r
}

// takeSlot admits a balanced request. The caller ends the attempt if it fails.
func (b *localServer) takeSlot(x *exchange) *failure {
	s, leased, capacity, need := &b.slots, b.count(), b.capacity(), 0
	if x.needsSlot() {
		need = 1
	}
	s.mu.Lock()
	running, withdrawn := leased+s.used, s.withdrawn > 0
	if need > 0 && !s.overflow.Admit(x.balanced.conversation, running, x.balanced.limit) {
		s.mu.Unlock()
		return failureIf(true, reasonFull)
	}
	s.used += need
	if s.running[x] = time.Now(); capacity > 0 && running >= capacity {
		s.running[x] = time.Time{}
	}
	s.mu.Unlock()
	resumeWarming := func() {}
	if need > 0 {
		resumeWarming = b.warming.Yield()
	}
	x.leave = func(x *exchange) {
		resumeWarming()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.used -= need
		delete(s.running, x)
	}
	// These checks come last, so that no request slips in behind a drain.
	otherModel := b.Status != nil && b.Status().Model != x.balanced.model
	return failureIf(withdrawn || b.demoting() || !b.Ready() || otherModel, "the model server is draining or not ready")
}

// Withdraw keeps balanced requests from the local instance of a group until restore is called. It
// waits for the running ones to finish or move, and cuts them when ctx ends.
func (g *Gate) Withdraw(ctx context.Context, group string) (restore func()) {
	b := g.local[group]
	if b == nil {
		return func() {}
	}
	add := func(n int) {
		b.slots.mu.Lock()
		defer b.slots.mu.Unlock()
		b.slots.withdrawn += n
	}
	if add(1); b.slots.drained(ctx) != nil {
		b.slots.cut(errDrained)
	}
	return func() { add(-1) }
}

// cutIfFailed ends the requests at a hung server that no lease would end.
func (b *localServer) cutIfFailed() {
	if !b.status().Failed {
		return
	}
	b.slots.cut(errServerFailed)
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, x := range b.asStandby {
		x.cancel(errServerFailed)
	}
}

// measure records the server's pace from a response, whose body it returns.
func (s *slots) measure(x *exchange, res *http.Response, body io.Reader) io.Reader {
	s.mu.Lock()
	defer s.mu.Unlock()
	now, began := time.Now(), s.running[x]
	if res.StatusCode == http.StatusInternalServerError {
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
