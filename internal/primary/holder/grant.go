// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// apply answers a nomination. The instant now precedes the response, so a lease may count from it.
func (e evNominate) apply(m *machine, now clock.Instant) {
	why := m.refusal(now, e.req)
	if why == "" {
		m.rememberConsent(now, e.req)
	}
	m.emit(actAnswer{id: e.id, response: &peerpb.NominateResponse{Consent: why == "", Reason: why}})
}

// refusal returns why this node refuses a nomination, or empty if it consents.
func (m *machine) refusal(now clock.Instant, req *peerpb.NominateRequest) string {
	// The group's record has the newest epoch. This node's last lease may have a higher number, but
	// only if it belongs to a deleted group of the same name.
	newest := m.record.GetEpoch()
	switch {
	case req.GetNomination() == 0:
		return "the nomination has no number"
	case m.stopping:
		return reasonStopping
	case req.GetEpoch() < newest:
		return fmt.Sprintf("the node already knows epoch %d, but the leader sees %d", newest, req.GetEpoch())
	case m.held():
		return fmt.Sprintf("the node holds epoch %d", m.lease.Epoch())
	case m.whyUnfenced() != "":
		return m.whyUnfenced()
	case m.phase == phaseFencing:
		return fmt.Sprintf("its instance still has to be fenced after epoch %d", m.lease.Epoch())
	case m.unclean(req.GetEpoch()):
		return reasonUnclean
	case !m.known:
		return "no health report from its instance yet"
	}

	// An instance that runs but is not READY will do only if the leader says so.
	switch state := m.status.State; state {
	case pb.InstanceState_INSTANCE_STATE_READY:
		// Only the back-off below can still refuse it.
	case pb.InstanceState_INSTANCE_STATE_WARM, pb.InstanceState_INSTANCE_STATE_LIVE:
		if !req.GetPrepare() && !req.GetForce() {
			return fmt.Sprintf("its instance is %s, not ready", stateName(state))
		}
	default:
		return fmt.Sprintf("its instance is %s: %s", stateName(state), m.status.Reason)
	}

	if now < m.unwillingUntil && !req.GetForce() {
		return backoffReason(m.backoffCause)
	}
	return ""
}

// rememberConsent keeps a consent until its grant arrives.
func (m *machine) rememberConsent(leaseStart clock.Instant, req *peerpb.NominateRequest) {
	if m.consentIndex(req.GetNomination()) >= 0 {
		// The nomination was repeated. The grant may rest on the first response, so the earlier
		// clock reading stands.
		return
	}
	if len(m.consents) == maxConsents {
		m.consents = slices.Delete(m.consents, 0, 1) // forget the oldest
	}
	given := consent{number: req.GetNomination(), leaseStart: leaseStart, forced: req.GetForce()}
	given.previous = req.GetEpoch()
	if req.GetAfterLapse() {
		// The leader says that this node's lease merely lapsed, so paused requests may continue.
		given.lapsed = req.GetEpoch()
	}
	m.consents = append(m.consents, given)
}

// consentIndex returns the index in m.consents of the consent to a nomination, or -1.
func (m *machine) consentIndex(nomination uint64) int {
	return slices.IndexFunc(m.consents, func(c consent) bool { return c.number == nomination })
}

// apply stores a committed record of the group, and ends the current epoch if the record does.
func (e evRecord) apply(m *machine, now clock.Instant) {
	if e.group == nil || (m.record != nil && writtenBefore(e.group, m.record)) {
		return
	}
	m.record = e.group
	m.cleanup.epoch = max(m.cleanup.epoch, e.group.GetEpoch())
	if m.phase == phaseIdle {
		return // tick takes up a grant
	}

	epoch := m.lease.Epoch()
	vacant := e.group.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT
	switch {
	case e.group.GetEpoch() > epoch:
		m.endSuperseded(now, fmt.Sprintf("epoch %d was granted to %s", e.group.GetEpoch(), e.group.GetHolder()))
	case vacant || e.group.GetHolder() != m.node:
		m.endSuperseded(now, fmt.Sprintf("epoch %d was released", epoch))
	case e.group.GetRevoked():
		m.endRevoked(now, revokedReason(e.group))
	case e.group.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING:
		// The log has the Serving record, so it need not be proposed again.
		m.hold.announced = true
		m.hold.announceAt = never
	}
}

// writtenBefore reports whether a was written before b.
func writtenBefore(a, b *pb.Group) bool {
	// The epochs decide, unless one is 0. That may be a group that was deleted and created again,
	// whose record is the newer one despite its epoch.
	if a.GetEpoch() != b.GetEpoch() && min(a.GetEpoch(), b.GetEpoch()) > 0 {
		return a.GetEpoch() < b.GetEpoch()
	}
	if a.GetRevision() != b.GetRevision() {
		return a.GetRevision() < b.GetRevision()
	}
	return a.GetLastRenew() < b.GetLastRenew()
}

// endSuperseded ends an epoch that the log has moved past. It needs no Release.
func (m *machine) endSuperseded(now clock.Instant, reason string) {
	switch {
	case m.held():
		m.abort(now, reason)
	case m.phase == phasePaused && m.grantContinuesPause():
		// The paused requests continue under the new grant, so the instance is not demoted now. It
		// is demoted after all unless the next promotion succeeds.
		m.markUnclean(m.lease.Epoch())
		m.endedEpoch = m.lease.Epoch()
		m.toIdle()
	case m.phase == phasePaused:
		m.cutPaused(now)
	}
	m.fence.superseded = true
	if m.phase == phaseFenced {
		m.toIdle()
	}
}

// endRevoked ends an epoch that the log no longer renews, and releases it without waiting for a
// Handover.
func (m *machine) endRevoked(now clock.Instant, reason string) {
	if m.held() {
		m.abortAndRelease(now, reason)
		return
	}
	m.fence.release = true
	if m.phase == phaseFenced {
		m.fence.releaseAt = min(m.fence.releaseAt, now)
	}
}

// revokedReason is why the epoch of a record was revoked.
func revokedReason(group *pb.Group) string {
	return cmp.Or(group.GetReleaseReason(), "epoch revoked by an operator")
}

// hasNewGrant reports whether the record grants this node an epoch that it has not ended.
func (m *machine) hasNewGrant() bool {
	return m.record != nil &&
		m.record.GetHolder() == m.node &&
		m.record.GetEpoch() > m.endedEpoch &&
		m.record.GetPhase() != pb.GroupPhase_GROUP_PHASE_VACANT
}

// takeUpGrant begins a lease if the record has a grant for this node, and nothing is left of an
// older lease.
func (m *machine) takeUpGrant(now clock.Instant) {
	// Wait for a cleanup call in flight: its Demote must not overtake the Promote that follows.
	if m.phase != phaseIdle || m.cleanup.call != 0 || !m.hasNewGrant() {
		return
	}
	grant := m.record
	ttl := time.Duration(grant.GetTtlMs()) * time.Millisecond
	m.hold = freshHold(m.profile, ttl)
	m.fence = freshFence()
	m.hold.takenAt = now
	m.hold.mayBePromoted = m.cleanup.needed // under an older epoch

	// Without the consent, the start of the lease is unknown, and this process never acts under it.
	index := m.consentIndex(grant.GetNomination())
	if index < 0 && m.moved {
		// The promoted instance may be on another host, where this process cannot silence it. So
		// the epoch must not be released either.
		m.endedEpoch = grant.GetEpoch()
		m.warnf("epoch %d was granted to an earlier process of this node that may have run on another host: "+
			"waiting for its lease to expire",
			m.endedEpoch)
		return
	}
	if index < 0 || grant.GetNomination() == 0 {
		// A former process of this node consented, or the consent was forgotten. Silence whatever
		// the instance still does, and give the epoch back.
		m.lease = election.NewLease(m.group, grant.GetEpoch(), ttl, 0)
		m.hold.mayBePromoted = true
		m.hold.promoteReturnedAt = now
		m.abortAndRelease(now, cause.NodeRestartedText)
		return
	}

	// The lease counts from the consent, not from the arrival of the grant.
	given := m.consents[index]
	m.consents = nil
	m.lease = election.NewLease(m.group, grant.GetEpoch(), ttl, given.leaseStart)
	m.hold.forced = given.forced
	m.hold.previous = given.previous
	followsPausedEpoch := given.lapsed != 0 && given.lapsed == m.pause.epoch
	if followsPausedEpoch {
		m.pause.next = grant.GetEpoch()
	}

	// Promote the instance, unless something has happened since the consent.
	switch {
	case grant.GetRevoked():
		m.abortAndRelease(now, revokedReason(grant))
	case now >= m.lease.FenceAt(m.hold.margin):
		m.abortAndRelease(now, "the grant arrived too late")
	case m.stopping:
		m.abortAndRelease(now, "the node is stopping")
	case m.whyCannotServe() != "":
		m.abortAndRelease(now, m.whyCannotServe())
	default:
		m.promote(given.leaseStart)
	}
}
