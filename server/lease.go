// SPDX-License-Identifier: Apache-2.0

package server

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/clock"
)

// phase is how far a lease has come.
type phase int

const (
	// promoting: OnPromote runs. The node renews only after that, so the lease cannot expire yet.
	promoting phase = iota
	// awaitingRenewal: OnPromote has used up most of the lease. Work starts with the next renewal.
	awaitingRenewal
	// serving: work may run until validUntil.
	serving
)

// Lease is one uninterrupted period as the primary.
type Lease struct {
	server *Server
	group  string
	epoch  uint64
	// ended is canceled when the period is over, with a cause that matches ErrNotPrimary.
	ended context.Context //nolint:containedctx // it is the period
	end   context.CancelCauseFunc

	phase phase
	// validUntil is the first instant at which the server must not act.
	validUntil clock.Instant
	// renewBy is when a lease in phase awaitingRenewal ends.
	renewBy clock.Instant
	// drains counts the calls of the node that keep new requests out.
	drains int
	// drainAnnounced is set while the node's renewals say that it waits for the running requests.
	drainAnnounced bool
	// draining is the channel of Draining.
	draining chan struct{}
	// client is the server's, and may be nil.
	client *client.Client
	// demoteErr is the result of the last OnDemote.
	demoteErr error
}

// Epoch returns the fencing token, for storage of your own that rejects a token below the highest
// it has seen.
func (l *Lease) Epoch() uint64 { return l.epoch }

// Check returns an error that matches ErrNotPrimary unless the lease is valid now.
func (l *Lease) Check() error {
	s := l.server
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expire()
	if s.lease == l && s.cfg.Clock.Now() >= l.validUntil {
		return errExpired
	}
	return context.Cause(l.ended)
}

// endedBy returns why the lease has ended, or nil. Unlike Check, it allows a slow OnPromote.
func (l *Lease) endedBy() error {
	l.server.mu.Lock()
	defer l.server.mu.Unlock()
	l.server.expire()
	return context.Cause(l.ended)
}

// Resign ends the lease at once, and the cluster chooses a primary again, which may be this server.
// The cause is logged, and may be nil.
func (l *Lease) Resign(cause error) {
	if cause == nil {
		cause = errors.New("it has resigned")
	}
	s := l.server
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lease != l {
		return
	}
	s.newestIsOver = true
	s.endLease(fmt.Errorf("%w: %w", ErrNotPrimary, cause))

	var fenced *hastate.FencedError
	if errors.As(cause, &fenced) && fenced.NewestEpoch > s.newest {
		s.newest = fenced.NewestEpoch
		s.newestIsOver = false // it may be this server's next one
	}
}

// Sessions returns the group's sessions, bound to this lease. A write after its end fails with
// ErrNotPrimary. One that was already sent fails with hastate.ErrFenced if another epoch has begun.
// Every call fails with hastate.ErrInvalid if the Server has no client: see Config.Client.
func (l *Lease) Sessions() *client.Sessions {
	return l.client.Sessions(l.group).WithEpoch(l.epoch).WithGuard(writeGuard{l})
}

// writeGuard ties session writes to a lease.
type writeGuard struct{ lease *Lease }

func (g writeGuard) BeforeWrite() error { return g.lease.endedBy() }

func (g writeGuard) Fenced(err error) { g.lease.Resign(err) }

// Begin starts a request, or fails with ErrNotPrimary. work ends with ctx or with the lease. Call
// done when the request has stopped: a demotion waits for it.
func (s *Server) Begin(ctx context.Context) (work context.Context, lease *Lease, done func(), err error) {
	lease, err = s.admit(ctx)
	if err != nil {
		return nil, nil, nil, err
	}
	work, cancel := lease.bind(ctx)
	return work, lease, sync.OnceFunc(func() {
		cancel()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.inFlight--
		s.progressedAt = time.Now()
		// Only a drain or a demotion waits for requests. Otherwise each would cause a status.
		if s.lease != lease || s.draining() {
			s.notify()
		}
	}), nil
}

// admit counts a new request, and returns its lease.
func (s *Server) admit(ctx context.Context) (*Lease, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// Clients may learn of the primary just before its first renewal arrives.
	err := s.await(ctx, func() bool { return s.lease == nil || s.lease.phase != awaitingRenewal })
	s.expire()
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", errExpired, err)
	case s.draining():
		return nil, ErrDraining
	case s.lease == nil || s.lease.phase != serving:
		return nil, ErrNotPrimary
	}
	if s.inFlight == 0 {
		s.progressedAt = time.Now()
	}
	s.inFlight++
	return s.lease, nil
}

// draining reports whether new requests are kept out. mu must be held.
func (s *Server) draining() bool { return s.closing || s.lease != nil && s.lease.drains > 0 }

// bind returns a context that ends with parent or with the lease.
func (l *Lease) bind(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	stop := context.AfterFunc(l.ended, func() { cancel(context.Cause(l.ended)) })
	return &leaseContext{Context: ctx, lease: l, cancel: cancel}, func() {
		stop()
		cancel(nil)
	}
}

// leaseContext checks the lease whenever it is asked. After a pause, the program's goroutines may
// run before the timer that would cancel it.
type leaseContext struct {
	context.Context //nolint:containedctx // it is a context

	lease  *Lease
	cancel context.CancelCauseFunc
}

func (c *leaseContext) Done() <-chan struct{} {
	_ = c.Err() // cancels it if the lease is over
	return c.Context.Done()
}

func (c *leaseContext) Err() error {
	if cause := c.lease.endedBy(); cause != nil {
		c.cancel(cause)
	}
	return c.Context.Err()
}
