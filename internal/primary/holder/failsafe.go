// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
)

// failsafe is the state of the failsafe renewals of one lease.
type failsafe struct {
	asking  bool
	retryAt clock.Instant
	// active is set from a failsafe renewal until a renewal that reports it has committed.
	active bool
	// err is why the last attempt failed.
	err error
	// paused is the total length of the pauses that failsafe renewals have ended, the last at
	// resumed.
	paused  time.Duration
	resumed clock.Instant
}

// report adds the failsafe renewals to a renewal in the log, for the availability record.
func (f failsafe) report(a actRenew) actRenew {
	a.afterFailsafe = f.active
	if f.paused > 0 {
		a.paused = f.paused
		a.resumedAgo = a.q.Sub(f.resumed)
	}
	return a
}

// actFailsafe asks the voters for promises. They count from q if they arrive before deadline.
type actFailsafe struct {
	lease    election.Lease
	q        clock.Instant
	deadline clock.Instant
	timeout  time.Duration
	// paused and resumedAgo are as in actRenew.
	paused, resumedAgo time.Duration
}

// evFailsafe is the result of actFailsafe.
type evFailsafe struct {
	epoch    uint64
	q        clock.Instant
	deadline clock.Instant
	err      error
}

// failsafeAt is when the voters are asked next: once half of the lease has passed without a
// renewal. A primary that the log has not announced gets none, so that another one can be.
func (m *machine) failsafeAt() clock.Instant {
	if !m.hasFailsafe || !m.hold.served || m.hold.failsafe.asking || m.phase == phasePaused && !m.pause.revivable {
		return never
	}
	return max(m.lease.ValidUntil().Add(-m.lease.TTL()/2), m.hold.failsafe.retryAt)
}

func (m *machine) tickFailsafe(now clock.Instant) {
	if now < m.failsafeAt() {
		return
	}
	a := actFailsafe{
		lease:    m.lease,
		q:        now,
		deadline: m.lease.ValidUntil(),
		timeout:  m.lease.FenceAt(m.hold.margin).Sub(now),
	}
	if m.phase == phasePaused {
		a.deadline = now.Add(m.hold.call)
		a.timeout = m.hold.call
	}
	if f := m.hold.failsafe; f.paused > 0 {
		a.paused = f.paused
		a.resumedAgo = now.Sub(f.resumed)
	}
	m.hold.failsafe.asking = true
	m.do(a)
}

func (e evFailsafe) apply(m *machine, now clock.Instant) {
	if !m.held() && m.phase != phasePaused || e.epoch != m.lease.Epoch() {
		return
	}
	h := &m.hold
	f := &m.hold.failsafe
	if e.err == nil && now >= e.deadline {
		e.err = context.DeadlineExceeded
	}
	f.asking = false
	f.err = e.err
	if e.err != nil {
		f.retryAt = now.Add(h.renew / 4)
		return
	}
	if !f.active {
		m.warnf("epoch %d: renewals do not commit in time; keeping the lease by failsafe renewals", e.epoch)
	}
	m.lease = m.lease.Renewed(e.epoch, e.q)
	f.active = true
	if m.phase == phasePaused {
		f.paused += now.Sub(m.fence.since)
		f.resumed = now
		m.revive()
	}
	if h.counted() {
		h.touchAt = min(h.touchAt, now)
	}
}

func (l *loop) askVoters(a actFailsafe) {
	l.call(a.timeout, func(ctx context.Context) event {
		return evFailsafe{
			epoch:    a.lease.Epoch(),
			q:        a.q,
			deadline: a.deadline,
			err:      l.cfg.Failsafe(ctx, a.lease, a.deadline, a.paused, a.resumedAgo),
		}
	})
}
