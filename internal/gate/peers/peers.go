// SPDX-License-Identifier: Apache-2.0

// Package peers keeps one record for each other gate: whether it answers probes, and what it last
// reported about its model servers. Probes and polls run in the background, one at a time for each
// gate and group, and all callers share their results.
package peers

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/gate/balance"
)

const (
	// successTTL is how long a successful probe is valid. A busy cluster renews its leases late,
	// and every request would otherwise probe.
	successTTL = 100 * time.Millisecond
	// failureTTL is how long a failed probe is valid.
	failureTTL = 500 * time.Millisecond
	// lateTime is the delay of a poll that shows a lost packet.
	lateTime = 200 * time.Millisecond
	// maxIdle is how long an unused record is kept.
	maxIdle = time.Minute
)

var errNoResponse = errors.New("the gate does not respond")

// Transport reaches other gates. Each function must have its own timeout.
type Transport struct {
	Probe  func(ctx context.Context, node string) error
	Report func(ctx context.Context, node, group string) (balance.Report, error)
}

// Set is the records of all other gates.
type Set struct {
	transport Transport
	ctx       context.Context
	cancel    context.CancelFunc
	running   sync.WaitGroup
	sent      atomic.Int64

	// mu guards peers and all that is in them.
	mu    sync.Mutex
	peers map[string]*peer
}

type peer struct {
	used    time.Time
	probe   call
	reports map[string]*report
}

type report struct {
	call
	balance.Report
	// changed is when the report last changed in more than its load.
	changed time.Time
	// took is how long the last two successful polls took.
	took [2]time.Duration
	// answered is when the last successful poll began.
	answered time.Time
	// missed is when the last failed poll began.
	missed time.Time
	// troubled is when the last poll ended that failed or took much longer than usual.
	troubled time.Time
}

// roundTrip is the usual time of a poll, or 0 if that is unknown.
func (r *report) roundTrip() time.Duration { return min(r.took[0], r.took[1]) }

// patience adds the round trips of a new connection to a timeout.
func (r *report) patience(timeout time.Duration) time.Duration { return timeout + 3*r.roundTrip() }

// store records the end of a poll. The last report is kept unless the gate is known to be gone: the
// fault may be this host's link.
func (r *report) store(fetched balance.Report, err error) {
	now := time.Now()
	took := time.Since(r.began)
	late := !r.answered.IsZero() && took > r.patience(lateTime) // the first has nothing to compare with
	if err != nil || late {
		r.troubled = now
	}
	if err == nil {
		r.answered = r.began
		r.took = [2]time.Duration{took, cmp.Or(r.took[0], took)}
	} else {
		r.missed = r.began
		if !sockets.Refused(err) {
			return
		}
	}
	if fetched.ChangedFrom(r.Report) {
		r.changed = now
	}
	r.Report = fetched
}

// call is a request that is repeated.
type call struct {
	// done is nil unless a request is in flight, and is closed when that ends.
	done chan struct{}
	// began is when the latest request began.
	began time.Time
	// ended is when a request last ended, and err is its result.
	ended time.Time
	err   error
}

// New returns an empty set, which must be closed.
func New(t Transport) *Set {
	s := &Set{transport: t, peers: map[string]*peer{}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Close ends the requests in flight, and allows no more.
func (s *Set) Close() {
	s.mu.Lock()
	s.cancel()
	s.mu.Unlock()
	s.running.Wait()
}

// Sent returns the number of probes and polls so far.
func (s *Set) Sent() int64 { return s.sent.Load() }

// peer needs mu.
func (s *Set) peer(node string) *peer {
	p := s.peers[node]
	now := time.Now()
	if p == nil {
		for name, other := range s.peers {
			if now.Sub(other.used) > maxIdle {
				delete(s.peers, name)
			}
		}
		p = &peer{reports: map[string]*report{}}
		s.peers[node] = p
	}
	p.used = now
	return p
}

// start needs mu. It runs do unless a request is in flight or began within interval. do returns
// with a function that stores its result, which runs under mu.
func (s *Set) start(c *call, interval time.Duration, do func() (store func() error)) (started bool) {
	if c.done != nil || time.Since(c.began) < interval || s.ctx.Err() != nil {
		return false
	}
	c.began = time.Now()
	c.done = make(chan struct{})
	s.sent.Add(1)
	s.running.Go(func() {
		store := do()
		s.mu.Lock()
		defer s.mu.Unlock()
		close(c.done)
		c.done = nil
		c.ended = time.Now()
		c.err = store()
	})
	return true
}

func (s *Set) startProbe(node string, interval time.Duration) *call {
	c := &s.peer(node).probe
	s.start(c, interval, func() func() error {
		err := s.transport.Probe(s.ctx, node)
		return func() error { return err }
	})
	return c
}

// Watch probes a gate in the background, at most once per interval.
func (s *Set) Watch(node string, interval time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.startProbe(node, interval)
}

// Check returns nil if a gate has just answered a probe, or answers one within timeout.
func (s *Set) Check(ctx context.Context, node string, timeout time.Duration) error {
	if s.Alive(node) {
		return nil
	}
	s.mu.Lock()
	c := s.startProbe(node, 0)
	done := c.done
	left := timeout - time.Since(c.began)
	s.mu.Unlock()
	select {
	case <-done:
		s.mu.Lock()
		defer s.mu.Unlock()
		return c.err
	case <-time.After(left):
		return errNoResponse
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *Set) lastProbe(node string) call {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.peers[node]; p != nil {
		return p.probe
	}
	return call{}
}

// Alive reports whether a gate has just answered a probe.
func (s *Set) Alive(node string) bool {
	c := s.lastProbe(node)
	return c.err == nil && time.Since(c.ended) < successTTL
}

// Unreachable reports whether a probe of a gate has just failed.
func (s *Set) Unreachable(node string) bool { return s.lastProbe(node).failed() }

// Unresponsive reports whether a gate is unreachable, or has left a probe unanswered for timeout.
func (s *Set) Unresponsive(node string, timeout time.Duration) bool {
	c := s.lastProbe(node)
	return c.failed() || c.pending(timeout)
}

func (c call) pending(d time.Duration) bool { return c.done != nil && time.Since(c.began) >= d }

func (c call) failed() bool { return c.err != nil && time.Since(c.ended) < failureTTL }

// Poll fetches a gate's report for a group in the background. The interval between two polls grows
// from shortest to longest while only the load in the report changes.
func (s *Set) Poll(node, group string, shortest, longest time.Duration) (started bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.peer(node)
	r := p.reports[group]
	if r == nil {
		r = &report{changed: time.Now()}
		p.reports[group] = r
	}
	return s.start(&r.call, min(max(shortest, r.began.Sub(r.changed)), longest), func() func() error {
		fetched, err := s.transport.Report(s.ctx, node, group)
		if err != nil {
			fetched = balance.Report{}
		}
		return func() error {
			r.store(fetched, err)
			return err
		}
	})
}

// SetLoad updates the load in a gate's report, if there is one.
func (s *Set) SetLoad(node, group string, running, own int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.peers[node]; p != nil && p.reports[group] != nil {
		p.reports[group].Running = running
		p.reports[group].Own = own
	}
}

// Known reports whether a poll of a gate has ended.
func (s *Set) Known(node, group string) bool { return !s.lastReport(node, group).ended.IsZero() }

// Outdated reports whether a gate's last poll succeeded, but began before a time.
func (s *Set) Outdated(node, group string, since time.Time) bool {
	r := s.lastReport(node, group)
	return r.err == nil && !r.answered.IsZero() && r.answered.Before(since)
}

// ExpectChange returns the polls of a gate to their shortest interval.
func (s *Set) ExpectChange(node, group string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.peers[node]; p != nil && p.reports[group] != nil {
		p.reports[group].changed = time.Now()
	}
}

func (s *Set) lastReport(node, group string) report {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.peers[node]; p != nil && p.reports[group] != nil {
		return *p.reports[group]
	}
	return report{}
}

// Report returns a gate's last report for a group, which is zero if there is none or its port is
// closed.
func (s *Set) Report(node, group string) balance.Report { return s.lastReport(node, group).Report }

// Silent reports whether the last poll of a gate failed, or the current one is later than timeout.
func (s *Set) Silent(node, group string, timeout time.Duration) bool {
	r := s.lastReport(node, group)
	return r.err != nil || r.pending(r.patience(timeout))
}

// PollError returns the error of a gate's last poll, or nil.
func (s *Set) PollError(node, group string) error { return s.lastReport(node, group).err }

// Polling reports whether a poll of a gate is in flight.
func (s *Set) Polling(node, group string) bool { return s.lastReport(node, group).done != nil }

// RoundTrip returns the usual time of a gate's polls, or 0 if that is unknown.
func (s *Set) RoundTrip(node, group string) time.Duration {
	r := s.lastReport(node, group)
	return r.roundTrip()
}

// SilentBeside reports whether a gate has missed a poll while another answered before and after
// that. The fault is then not this host's link.
func (s *Set) SilentBeside(node, other, group string, timeout time.Duration) bool {
	r := s.lastReport(node, group)
	reference := s.lastReport(other, group)
	between := func(t time.Time) bool {
		return t.After(reference.troubled) && reference.answered.After(t.Add(lateTime))
	}
	return r.err != nil && between(r.missed) || r.pending(r.patience(timeout)) && between(r.began)
}
