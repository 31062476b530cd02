// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// promote has the loop call Promote under a new grant, whose lease counts from leaseStart.
func (m *machine) promote(leaseStart clock.Instant) {
	m.phase = phasePromoting
	m.hold.mayBePromoted = true
	m.hold.promoting = true
	// Count the first renewal from the consent. One sent now would only delay the Serving record.
	m.hold.nextRenew = leaseStart.Add(m.hold.renewEvery)
	m.hold.askedModel = m.promotionModel()
	m.setRole(RoleStandby) // under the new epoch; PRIMARY follows once Promote has succeeded
	m.emit(actPromote{lease: m.lease, margin: m.hold.margin, model: m.hold.askedModel, timeout: m.promoteTimeout()})
	// Actions run in order. Write the log line last, so that it does not delay the promotion.
	m.logf("epoch %d granted: promoting the instance", m.lease.Epoch())
}

// promoteTimeout is the time that the instance gets for a promotion.
func (m *machine) promoteTimeout() time.Duration {
	timeout := time.Duration(m.record.GetPolicy().GetPromoteTimeoutMs()) * time.Millisecond
	return cmp.Or(timeout, DefaultPromoteTimeout)
}

// apply handles the result of a Promote call, whose meaning depends on the phase.
func (e evPromoted) apply(m *machine, now clock.Instant) {
	if m.phase == phaseIdle || e.epoch != m.lease.Epoch() {
		m.afterLatePromote(e)
		return
	}
	m.hold.promoting = false
	m.hold.promoteReturnedAt = now
	m.hold.timerBound = max(m.hold.timerBound, e.timerBound)
	switch m.phase {
	case phasePromoting:
		m.afterFirstPromote(now, e)
	case phaseServing:
		if e.refresh {
			m.afterRefresh(now, e)
		} else {
			m.afterRepromote(now, e)
		}
	case phaseDraining:
		// This was a refresh, whose error is ignored. The instance refuses it once Demote has taken
		// effect, and Demote's own result reports that.
		if e.err == nil {
			m.hold.timerEnd = max(m.hold.timerEnd, e.timerEnd)
		}
		if !m.fence.demoting && !m.fence.awaitingGate {
			m.fence.demoteAt = now // the Demote was waiting for this call to return
		}
	case phaseFencing:
		m.demoteAfterPromote(now)
	case phaseFenced:
		m.afterLatePromote(e)
	}
}

// afterLatePromote handles a Promote that returned after its epoch had ended with the instance
// killed or gone. If the call succeeded, it may have promoted a new process.
func (m *machine) afterLatePromote(e evPromoted) {
	if e.err == nil && !m.held() {
		m.markUnclean(e.epoch)
	}
}

// afterFirstPromote verifies the promotion, and makes the instance the primary or gives up.
func (m *machine) afterFirstPromote(now clock.Instant, e evPromoted) {
	err := e.err
	if errors.Is(err, errLapsed) {
		m.abortAndRelease(now, "the lease expired before the instance could be promoted")
		return
	}
	want := m.hold.askedModel.GetDigest()
	wrongModel := want != "" && e.model.GetDigest() != want
	if err == nil && wrongModel && !m.hold.forced {
		err = fmt.Errorf("the instance serves model %q, the group wants %q", e.model.GetDigest(), want)
	}
	if err != nil {
		m.backOff(now, hastate.Reason(err))
		m.notePromoteError(now, e, err)
		m.fence.promoteFailed = true
		m.abortAndRelease(now, "promotion failed: "+hastate.Reason(err))
		return
	}

	// A success ends the back-off.
	m.failures = 0
	m.ownFailures = 0
	m.unwillingUntil = 0
	m.promoteErr = ""

	// Start serving. The promotion has replaced any older epoch in the instance.
	m.phase = phaseServing
	m.cleanup.needed = false
	m.hold.servedModel = e.model
	m.hold.promotedAt = now
	m.hold.promoteMS = clock.Millis(now.Sub(m.hold.takenAt))
	m.hold.announceAt = now

	// After a slow Promote, the instance's timer may be nearly over. Allow time for one refresh.
	m.beginRefresh(now, max(e.timerEnd, now.Add(m.hold.callTimeout)))

	// Publish the role, unless the lease is about to expire. In that case, tick ends the lease.
	if now < m.lease.FenceAt(m.hold.margin) {
		m.setRole(RolePrimary)
		m.logf("epoch %d: the instance is primary after %d ms", m.lease.Epoch(), m.hold.promoteMS)
	}
}

// backOff refuses nominations for a while after a failed promotion, so that the leader tries other
// candidates.
func (m *machine) backOff(now clock.Instant, cause string) {
	m.backoffCause = cause
	m.unwillingUntil = now.Add(retry.Delay(m.failures, firstBackoff, lastBackoff))
	m.failures++
	m.ownFailures++
}

// notePromoteError keeps the error of a failed promotion for status, unless the lease had expired
// or a newer grant had superseded it: the instance is not at fault then.
func (m *machine) notePromoteError(now clock.Instant, e evPromoted, err error) {
	if !e.late && !isFenced(err) && now < m.lease.FenceAt(m.hold.margin) {
		m.promoteErr = input.RecordText(hastate.Reason(err))
	}
}

// backoffReason explains a back-off. It has no semicolon, which separates the refusals of several
// nodes.
func backoffReason(cause string) string {
	return input.RecordText(reasonBackoff + ": " + strings.ReplaceAll(cause, ";", ","))
}

// tickServing gives up on a primary that missed a deadline. Otherwise it announces the primary and
// refreshes its lease timer when those are due.
func (m *machine) tickServing(now clock.Instant) {
	if now >= m.loadingEnd() {
		m.fence.unhealthy = true
		m.abortAndRelease(now, "the instance did not become ready after its promotion")
		return
	}
	if now >= m.hold.timerEnd {
		m.fence.unhealthy = true
		m.fence.timedOut = m.hold.stopsByItself()
		m.abortAndRelease(now, "the instance's lease timer expired: no Promote renewal reached the instance")
		return
	}
	if now >= m.hold.announceAt && !m.hold.announcing {
		m.announce(now)
	}
	m.tickRepromote(now)
	m.tickRefresh(now)
}

// announce proposes the Serving record.
func (m *machine) announce(now clock.Instant) {
	m.hold.announcing = true
	m.hold.announceAt = never
	serving := &pb.Serving{
		Group:     m.group,
		Holder:    m.node,
		Epoch:     m.lease.Epoch(),
		PromoteMs: m.hold.promoteMS,
		Model:     sanitizeModel(m.hold.servedModel),
		ServeMs:   clock.Millis(now.Sub(m.hold.promotedAt)),
	}
	m.emit(actServe{lease: m.lease, timeout: m.hold.callTimeout, cmd: serving})
}

// apply handles the result of a Serving proposal, and retries it if the outcome is unknown.
func (e evServed) apply(m *machine, now clock.Instant) {
	if m.phase != phaseServing || e.epoch != m.lease.Epoch() {
		return
	}
	m.hold.announcing = false
	switch {
	case e.outcome == accepted:
		m.hold.announced = true
	case m.hold.announced:
		// The group's record has already shown that a proposal committed.
	case e.outcome == refused:
		m.abortRefused(now, e.newest, fmt.Sprintf("epoch %d is refused by the log", e.epoch))
	default:
		// The outcome is unknown.
		m.hold.announceAt = now.Add(retry.Delay(m.hold.announceTries, firstRetry, m.hold.renewEvery))
		m.hold.announceTries++
	}
}
