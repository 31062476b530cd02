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
}

func (b *localServer) status() InstanceStatus {
	if b.Status == nil {
		return InstanceStatus{}
	}
	return b.Status()
}

// slots is the state with which the local server admits and measures balanced requests from all gates.
type slots struct {
	// withdrawn counts the calls of Withdraw that are in effect.
	withdrawn atomic.Int64

	// mu guards the fields below, and serializes admissions.
	mu       sync.Mutex
	meter    balance.Meter
	overflow balance.Overflow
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
	r := balance.Report{Running: b.count().Load(), Capacity: b.capacity(), Weight: cmp.Or(b.Weight, 1), StoresNothing: b.storesNothing.Load()}
	r.Draining = b.demoting() || b.status().Isolated || b.slots.withdrawn.Load() > 0
	r.Accepting = b.Ready() && !r.Draining
	b.slots.mu.Lock()
	defer b.slots.mu.Unlock()
	r.Pace = b.slots.meter.Pace(time.Now())
	return r
}

// takeSlot admits a balanced request. The caller ends the attempt if it fails.
func (b *localServer) takeSlot(x *exchange) *failure {
	s, capacity := &b.slots, b.capacity()
	s.mu.Lock()
	running := b.count().Load()
	if x.needsSlot() && !s.overflow.Admit(x.balanced.conversation, running, x.balanced.limit) {
		s.mu.Unlock()
		return refuseAs(refusedFull, reasonFull)
	}
	b.attempts.Add(x.attempt)
	s.mu.Unlock()
	if x.balanced.began = time.Now(); capacity > 0 && running >= capacity {
		x.balanced.began = time.Time{}
	}
	if x.needsSlot() {
		x.resumeWarming = b.warming.Yield()
	}
	// These checks come last, so that no request slips in behind a drain.
	otherModel := b.Status != nil && b.Status().Model != x.balanced.model
	return failureIf(s.withdrawn.Load() > 0 || b.demoting() || !b.Ready() || otherModel, "the model server is draining or not ready")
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
