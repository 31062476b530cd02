// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
)

// failsafe is the state of one lease's failsafe renewals. They extend the lease without the log,
// because every voter promises not to grant the group.
type failsafe struct {
	// asking is set while a request to the voters is in flight.
	asking  bool
	retryAt clock.Instant
	// active is set from a failsafe renewal until a renewal that reports it has committed.
	active bool
	// err is why the last attempt failed.
	err error
	// paused is the total length of the pauses that failsafe renewals have ended.
	paused time.Duration
	// resumed is when the last of those pauses ended.
	resumed clock.Instant
}

// report returns act with what the availability record needs to know of failsafe renewals: whether
// there were any, and how long requests were paused.
func (f failsafe) report(act actRenew) actRenew {
	act.afterFailsafe = f.active
	if f.paused > 0 {
		act.paused = f.paused
		act.resumedAgo = act.leaseStart.Sub(f.resumed)
	}
	return act
}

// actFailsafe asks the voters for promises. They extend the lease from leaseStart if they all
// arrive before deadline.
type actFailsafe struct {
	lease      election.Lease
	leaseStart clock.Instant
	deadline   clock.Instant
	timeout    time.Duration
	paused     time.Duration // as in actRenew
	resumedAgo time.Duration // as in actRenew
}

// evFailsafe is the result of actFailsafe.
type evFailsafe struct {
	epoch      uint64
	leaseStart clock.Instant
	deadline   clock.Instant
	err        error
}

// failsafeAt returns when the voters are asked next: once half of the lease has passed without a
// renewal. It returns never if they must not be asked, or are being asked already.
func (m *machine) failsafeAt() clock.Instant {
	// A primary whose Serving record has not committed gets no failsafe renewal. Its lease must be
	// able to expire, so that another instance can become the primary.
	if !m.hasFailsafe || !m.hold.announced || m.hold.failsafe.asking {
		return never
	}
	if m.phase == phasePaused && !m.pause.revivable {
		return never
	}
	halfway := m.lease.ValidUntil().Add(-m.lease.TTL() / 2)
	return max(halfway, m.hold.failsafe.retryAt)
}

// tickFailsafe asks the voters for promises when that is due.
func (m *machine) tickFailsafe(now clock.Instant) {
	if now < m.failsafeAt() {
		return
	}
	act := actFailsafe{
		lease:      m.lease,
		leaseStart: now,
		deadline:   m.lease.ValidUntil(),
		timeout:    m.lease.FenceAt(m.hold.margin).Sub(now),
	}
	if m.phase == phasePaused {
		// The lease has lapsed, so its end is no deadline any more.
		act.deadline = now.Add(m.hold.callTimeout)
		act.timeout = m.hold.callTimeout
	}
	if m.hold.failsafe.paused > 0 {
		act.paused = m.hold.failsafe.paused
		act.resumedAgo = now.Sub(m.hold.failsafe.resumed)
	}
	m.hold.failsafe.asking = true
	m.emit(act)
}

// apply extends the lease if every voter has promised in time, and revives it if it is paused.
func (e evFailsafe) apply(m *machine, now clock.Instant) {
	renewable := m.held() || m.phase == phasePaused
	if !renewable || e.epoch != m.lease.Epoch() {
		return
	}
	if e.err == nil && now >= e.deadline {
		e.err = context.DeadlineExceeded // promises that arrive late do not count
	}
	m.hold.failsafe.asking = false
	m.hold.failsafe.err = e.err
	if e.err != nil {
		m.hold.failsafe.retryAt = now.Add(m.hold.renewEvery / 4)
		return
	}

	// Extend the lease, and warn when the first failsafe renewal in a row does so.
	if !m.hold.failsafe.active {
		m.warnf("epoch %d: renewals do not commit in time; keeping the lease by failsafe renewals", e.epoch)
	}
	m.lease = m.lease.Renewed(e.epoch, e.leaseStart)
	m.hold.failsafe.active = true
	if m.phase == phasePaused {
		m.hold.failsafe.paused += now.Sub(m.fence.since)
		m.hold.failsafe.resumed = now
		m.revive()
	}
	if m.hold.hasTimer() {
		// Pass the extension on to the instance's own lease timer.
		m.hold.refreshAt = min(m.hold.refreshAt, now)
	}
}

// askVoters performs an actFailsafe.
func (l *loop) askVoters(act actFailsafe) {
	l.background(act.timeout, func(ctx context.Context) event {
		err := l.cfg.Failsafe(ctx, act.lease, act.deadline, act.paused, act.resumedAgo)
		return evFailsafe{epoch: act.lease.Epoch(), leaseStart: act.leaseStart, deadline: act.deadline, err: err}
	})
}
