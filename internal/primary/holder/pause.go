// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"slices"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// pause lets requests outlive a lease that has lapsed. They continue if the very next grant returns
// to this process, and the instance has stayed ready with the same model.
type pause struct {
	// first is the oldest epoch whose requests are still alive, or 0 if none are.
	first uint64
	// epoch is the one that lapsed, or 0 if nothing is paused.
	epoch uint64
	// until is when the paused requests are cut.
	until clock.Instant
	// model is the digest of the model that the requests began with.
	model string
	// next is the epoch under which the requests continue once the instance is promoted.
	next uint64
	// revivable is set if failsafe renewals may bring the lapsed lease back. They are tried when
	// disk trouble may keep a new grant from committing.
	revivable bool
}

// lapse stops serving under a lease that could not be renewed, and pauses its requests if it can.
func (m *machine) lapse(now clock.Instant) {
	if err := m.hold.failsafe.err; err != nil {
		m.warnf("epoch %d: the failsafe renewal failed: %v", m.lease.Epoch(), err)
	}

	// An instance with a lease timer aborts its work now, so its requests cannot pause.
	canPause := m.maxPause > 0 && m.phase == phaseServing && !m.hold.hasTimer()
	if !canPause {
		m.abortAndRelease(now, election.ReasonNotRenewed)
		return
	}
	m.pause = pause{
		first:     m.pause.first,
		epoch:     m.lease.Epoch(),
		until:     now.Add(m.maxPause),
		model:     m.status.Model.GetDigest(),
		revivable: m.hold.failsafe.active || (m.diskTrouble != nil && m.diskTrouble()),
	}

	// Keep the epoch only if it may be revived, or if Demote would abort the paused requests.
	// Otherwise release it now. The requests stay paused for the next grant.
	if !m.pause.revivable && !m.demoteAborts {
		m.abortAndRelease(now, election.ReasonNotRenewed)
		return
	}
	m.phase = phasePaused
	m.fence.since = now
	m.endReason = election.ReasonNotRenewed
	m.setRole(RoleStandby)
	m.warnf("epoch %d is paused: %s", m.lease.Epoch(), m.endReason)
}

// revive leaves phasePaused under the same epoch.
func (m *machine) revive() {
	m.phase = phaseServing
	m.fence = freshFence()
	m.setRole(RolePrimary)
	m.logf("epoch %d continues: every voter has confirmed that it was not replaced", m.lease.Epoch())
}

// grantContinuesPause reports whether the group's record is a grant under which paused requests
// continue. This node must have consented to it as the direct successor of the lapsed epoch.
func (m *machine) grantContinuesPause() bool {
	return m.record.GetHolder() == m.node && slices.ContainsFunc(m.consents, func(c consent) bool {
		return c.number == m.record.GetNomination() && c.lapsed == m.pause.epoch
	})
}

// cutPaused cuts the paused requests, and then demotes the instance if that was put off.
func (m *machine) cutPaused(now clock.Instant) {
	m.pause = pause{}
	m.setRole(m.role.Kind) // the same role without Paused, on which the gate cuts the requests
	if m.phase == phasePaused {
		m.abortAndRelease(now, election.ReasonNotRenewed)
	}
}

// tickPause cuts paused requests that can no longer continue.
func (m *machine) tickPause(now clock.Instant) {
	if m.pause.epoch != 0 && m.pauseIsOver(now) {
		m.cutPaused(now)
	}
}

// pauseIsOver reports whether the paused requests can no longer continue.
func (m *machine) pauseIsOver(now clock.Instant) bool {
	if now >= m.pause.until || m.stopping || m.record.GetRevoked() {
		return true
	}

	// The instance must have stayed ready, with the same model.
	isReady := m.status.State == pb.InstanceState_INSTANCE_STATE_READY
	if m.whyCannotServe() != "" || !isReady || m.status.Model.GetDigest() != m.pause.model {
		return true
	}

	// No other node may have been granted the group since the lapse.
	if m.record.GetEpoch() > m.pause.epoch && m.record.GetHolder() != m.node {
		return true
	}

	// If this node has taken up a later grant, that must be the one that continues the requests,
	// and its lease must still be held.
	holdsNext := m.lease.Epoch() == m.pause.next && m.held()
	return m.lease.Epoch() != m.pause.epoch && !holdsNext
}

// followRole keeps the pause in step with a new role, and reports whether requests are paused.
func (p *pause) followRole(kind RoleKind, epoch uint64) bool {
	switch {
	case kind == RoleStandby && p.epoch == 0:
		p.first = 0 // nothing is paused, so the gate cuts all requests
	case kind == RolePrimary && p.first == 0:
		p.first = epoch // no earlier requests are alive, so this epoch's are the oldest
	case kind == RolePrimary:
		*p = pause{first: p.first} // any paused requests continue
	}
	return p.epoch != 0
}

// continues reports whether requests that began under an epoch are still alive.
func (s Snapshot) continues(epoch uint64) bool {
	return s.FirstEpoch != 0 && s.FirstEpoch <= epoch && epoch <= s.Epoch
}

// AwaitLease waits while the requests of an epoch are paused. It reports true if they may continue,
// as Holds does, and false if they were cut, ctx has ended or the holder has stopped.
func (h *Holder) AwaitLease(ctx context.Context, epoch uint64) bool {
	for {
		snap, changed := h.watchSnapshot()
		if held := h.Holds(epoch); held || !snap.continues(epoch) {
			return held
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		case <-h.exited:
			return false
		}
	}
}
