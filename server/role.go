// SPDX-License-Identifier: Apache-2.0

package server

import (
	"context"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// expiryPoll is the longest wait between two checks of a lease. Timers stop while the host is
// suspended, and the lease's clock does not.
const expiryPoll = 50 * time.Millisecond

const never = clock.Instant(math.MaxInt64)

// grant is what a Promote call gives.
type grant struct {
	epoch      uint64
	validUntil clock.Instant
	length     time.Duration
	draining   bool
}

// promote begins or renews a lease, and waits for OnPromote. mu must be held.
func (s *Server) promote(ctx context.Context, g grant) error {
	s.expire() // a late renewal must not revive the work of a lease that has expired
	if err := s.checkEpoch(g.epoch); err != nil {
		return err
	}
	if s.cfg.Clock.Now() >= g.validUntil {
		return refusal("the lease expired before the promotion arrived")
	}
	if s.lease == nil || s.lease.epoch != g.epoch {
		if err := s.beginLease(ctx, g); err != nil {
			return err
		}
	}

	lease := s.lease
	lease.validUntil = max(lease.validUntil, g.validUntil)
	if lease.drainAnnounced != g.draining {
		lease.drainAnnounced = g.draining
		s.notify()
	}
	if lease.phase == awaitingRenewal {
		lease.phase = serving
		s.notify()
	}
	err := s.await(ctx, func() bool { return lease.phase != promoting || s.lease != lease })
	if err != nil {
		return fmt.Errorf("OnPromote has not returned yet: %w", err)
	}
	if s.lease != lease {
		return refusal("%v", context.Cause(lease.ended))
	}
	return nil
}

// checkEpoch refuses an epoch that can no longer be promoted. mu must be held.
func (s *Server) checkEpoch(epoch uint64) error {
	if epoch < s.newest || epoch == s.newest && s.newestIsOver {
		return s.fenced(epoch)
	}
	return nil
}

func (s *Server) fenced(epoch uint64) error {
	return &hastate.FencedError{Group: s.group, Epoch: epoch, NewestEpoch: s.newest}
}

// beginLease ends any older lease, waits for its callbacks, and starts those of a new one. call is
// the context of the Promote call. mu must be held.
func (s *Server) beginLease(call context.Context, g grant) error {
	s.endLease(errReplaced)
	s.newest = g.epoch
	s.newestIsOver = false
	err := s.await(call, func() bool { return !s.inCallbacks || s.lease != nil })
	if err != nil {
		return fmt.Errorf("a callback of the previous lease is still running: %w", err)
	}

	// Other calls may have come in between.
	if err := s.checkEpoch(g.epoch); err != nil {
		return err
	}
	if s.lease != nil {
		return nil // one of them has begun this epoch
	}
	if state, reason := s.health(); state != pb.InstanceState_INSTANCE_STATE_READY {
		return refusal("the server is not ready: %s", reason)
	}

	lease := &Lease{server: s, group: s.group, epoch: g.epoch, client: s.client, draining: make(chan struct{})}
	lease.ended, lease.end = context.WithCancelCause(context.Background())
	s.lease = lease
	s.inCallbacks = true
	go s.runLease(call, lease, g.length)
	return nil
}

// runLease runs the callbacks of a lease in order. awaitStopped waits for it.
func (s *Server) runLease(call context.Context, lease *Lease, length time.Duration) {
	s.runOnPromote(call, lease, length)
	var background sync.WaitGroup
	background.Go(func() { s.runWhilePrimary(lease) })
	s.awaitEnd(lease)
	background.Wait()
	s.cfg.Logger.Info("hastate: lease ended", "epoch", lease.epoch, "cause", context.Cause(lease.ended))
	s.runOnDemote(lease)
}

func (s *Server) runOnPromote(call context.Context, lease *Lease, length time.Duration) {
	began := s.cfg.Clock.Now()
	if s.cfg.OnPromote != nil {
		ctx, cancel := lease.bind(call)
		defer cancel()
		if err := s.cfg.OnPromote(ctx, lease); err != nil {
			lease.Resign(fmt.Errorf("OnPromote failed: %w", err))
			return
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.cfg.Clock.Now()
	lease.phase = serving
	// If OnPromote has taken more time than is left, the first renewal may come too late.
	if now.Sub(began) >= lease.validUntil.Sub(now) {
		lease.phase = awaitingRenewal
		lease.renewBy = now.Add(length)
	}
	s.notify()
}

func (s *Server) runWhilePrimary(lease *Lease) {
	s.mu.Lock()
	_ = s.await(lease.ended, func() bool { return lease.phase == serving }) // Check reports the end
	s.mu.Unlock()
	if lease.Check() != nil {
		return
	}
	s.cfg.Logger.Info("hastate: promoted", "group", lease.group, "epoch", lease.epoch)
	if s.cfg.WhilePrimary == nil {
		return
	}
	ctx, cancel := lease.bind(context.Background())
	defer cancel()
	if err := s.cfg.WhilePrimary(ctx, lease); err != nil {
		lease.Resign(fmt.Errorf("WhilePrimary failed: %w", err))
	}
}

func (s *Server) runOnDemote(lease *Lease) {
	var err error
	if s.cfg.OnDemote != nil {
		err = s.cfg.OnDemote(lease)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failedDemotion = nil
	if err != nil {
		lease.demoteErr = fmt.Errorf("OnDemote failed: %w", err)
		s.failedDemotion = lease
	}
	s.inCallbacks = false
	s.notify()
}

// awaitEnd returns when a lease has ended, and ends it if it is not renewed in time.
func (s *Server) awaitEnd(lease *Lease) {
	for lease.endedBy() == nil {
		s.mu.Lock()
		left := lease.endsAt().Sub(s.cfg.Clock.Now())
		s.mu.Unlock()
		select {
		case <-lease.ended.Done():
		case <-time.After(min(left, expiryPoll)):
		}
	}
}

// endsAt returns when the lease ends unless it is renewed. mu must be held.
func (l *Lease) endsAt() clock.Instant {
	switch l.phase {
	case promoting:
		return never
	case awaitingRenewal:
		return l.renewBy
	default:
		return l.validUntil
	}
}

// expire ends the lease if its time is up. mu must be held.
func (s *Server) expire() {
	if s.lease != nil && s.cfg.Clock.Now() >= s.lease.endsAt() {
		s.endLease(errExpired)
	}
}

// endLease ends the lease, if there is one. mu must be held.
func (s *Server) endLease(cause error) {
	if s.lease != nil {
		s.lease.end(cause)
		s.lease = nil
	}
	s.notify()
}

// demote ends an epoch for good, and returns when its work has stopped. Requests may first finish
// within grace. mu must be held.
func (s *Server) demote(ctx context.Context, epoch uint64, grace time.Duration) error {
	lease := s.lease
	if lease != nil && lease.epoch == epoch && grace > 0 {
		lease.drains++ // renewals still succeed, and keep the running requests valid
		s.notify()
		drain, cancel := context.WithTimeout(ctx, grace)
		defer cancel()
		_ = s.await(drain, func() bool { return s.inFlight == 0 || s.lease != lease }) // the rest are canceled
	}
	if epoch < s.newest {
		return s.fenced(epoch)
	}
	s.newest = epoch
	s.newestIsOver = true
	s.endLease(errDemoted)

	if s.failedDemotion != nil && !s.inCallbacks {
		s.inCallbacks = true
		go s.runOnDemote(s.failedDemotion)
	}
	if err := s.awaitStopped(ctx); err != nil {
		return err
	}
	if s.failedDemotion != nil {
		return refusal("%v", s.failedDemotion.demoteErr)
	}
	return nil
}

// refusal returns an error that the node takes for a definite failure.
func refusal(format string, args ...any) error {
	return fmt.Errorf("%w: %s", hastate.ErrPrecondition, fmt.Sprintf(format, args...))
}
