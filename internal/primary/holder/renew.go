// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// tickRenew sends a renewal if one is due.
func (m *machine) tickRenew(now clock.Instant) {
	if now < m.hold.nextRenew || m.hold.renewalsInFlight >= maxRenewals {
		return
	}
	m.hold.renewalsInFlight++
	interval := m.hold.renewEvery
	if m.hold.renewalsInFlight > 1 {
		// Renew sooner: the previous renewal is unanswered, and may have gone to a dead leader.
		interval /= 2
	}
	if m.pace != nil {
		interval = m.pace(interval)
	}
	m.hold.nextRenew = now.Add(interval)

	// Wait for the result until fencing would begin, but at least for callTimeout: an earlier
	// renewal may extend the lease meanwhile, and then this one is still useful.
	timeout := max(m.lease.FenceAt(m.hold.margin).Sub(now), m.hold.callTimeout)
	renewal := actRenew{epoch: m.lease.Epoch(), leaseStart: now, timeout: timeout}
	m.emit(m.hold.failsafe.report(renewal))
}

// pace moves a renewal to just before the next instant at which the leader would send its followers
// an append anyway, so that the renewal serves as that append. A short interval is kept exactly.
func pace(interval time.Duration) time.Duration {
	const early = 4 * time.Millisecond
	if interval < 2*clock.AlignStep {
		return interval
	}
	return clock.InAligned(interval+early) - early
}

// apply handles the result of a renewal. Only one that has committed extends the lease.
func (e evRenewed) apply(m *machine, now clock.Instant) {
	if e.epoch != m.lease.Epoch() {
		return
	}
	m.hold.renewalsInFlight--
	if !m.held() {
		return
	}
	switch e.outcome {
	case accepted:
		m.lease = m.lease.Renewed(e.epoch, e.leaseStart)
		if e.afterFailsafe {
			// The log now knows of the failsafe renewals.
			m.hold.failsafe.active = false
		}
		m.hold.failsafe.err = nil
		if m.hold.hasTimer() {
			// Tell the instance at once. After a slow renewal, its timer may be about to expire.
			m.hold.refreshAt = min(m.hold.refreshAt, now)
		}
	case refused:
		m.abortRefused(now, e.newest, fmt.Sprintf("epoch %d is not renewed by the log", e.epoch))
	case unknown:
		// There was no leader, or it has changed. Try again sooner.
		m.hold.nextRenew = min(m.hold.nextRenew, now.Add(m.hold.renewEvery/4))
	}
}

// hasTimer reports whether the instance times the lease itself, and stops when that expires.
func (h *hold) hasTimer() bool { return h.timerEnd != never }

// stopsByItself reports whether that timer is certain to have expired at timerBound.
func (h *hold) stopsByItself() bool { return h.hasTimer() && h.timerBound != 0 }

// apply stores the instance's description, which may arrive after its promotion.
func (e evInfo) apply(m *machine, now clock.Instant) {
	m.info = e.info
	m.beginRefresh(now, never)
}

// beginRefresh starts to track the instance's own lease timer, which Promote calls must refresh.
// timerEnd is the latest time at which that timer is assumed to expire, or never if that is
// unknown.
func (m *machine) beginRefresh(now, timerEnd clock.Instant) {
	alreadyTracked := m.hold.hasTimer()
	timesItsLease := m.info.Has(pb.Capability_CAPABILITY_LEASE)
	if m.phase != phaseServing || alreadyTracked || !timesItsLease {
		return
	}
	fenceAt := m.lease.FenceAt(m.hold.margin)
	m.hold.timerEnd = min(timerEnd, fenceAt)

	// The timer started with the first Promote call, which may be long ago. Refresh it at once if
	// its end is unknown, or if a renewal has since moved the lease's end well past it.
	if timerEnd == never || fenceAt.Sub(timerEnd) > m.hold.renewEvery/2 {
		m.hold.refreshAt = now
	}
}

// tickRefresh repeats Promote to extend the instance's lease timer. That is due after each renewal,
// and after a refresh that failed.
func (m *machine) tickRefresh(now clock.Instant) {
	if now < m.hold.refreshAt || m.hold.promoting {
		return
	}
	m.hold.promoting = true
	m.hold.refreshAt = never
	m.emit(actPromote{
		lease:    m.lease,
		margin:   m.hold.margin,
		model:    m.hold.askedModel,
		timeout:  m.hold.callTimeout,
		refresh:  true,
		draining: m.phase == phaseDraining,
	})
}

// afterRefresh handles the result of a repeated Promote.
func (m *machine) afterRefresh(now clock.Instant, e evPromoted) {
	switch {
	case e.err == nil:
		m.hold.timerEnd = max(m.hold.timerEnd, e.timerEnd)
	case isFenced(e.err):
		m.abortAndRelease(now, "the instance refuses the epoch: "+hastate.Reason(e.err))
	default:
		// Try again. If no refresh succeeds before timerEnd, tickServing ends the lease.
		m.hold.refreshAt = min(m.hold.refreshAt, now.Add(m.hold.renewEvery/2))
	}
}
