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
	// epoch is the one that lapsed, or 0 if nothing is paused. The pause ends at until.
	epoch uint64
	until clock.Instant
	model string
	// next is the epoch under which the requests continue once the instance is promoted.
	next uint64
	// revivable is set if the disks may allow no new grant, so that failsafe renewals are still
	// tried.
	revivable bool
}

// lapse stops serving under a lease that could not be renewed. An instance that counts the lease
// itself aborts its work now, so its requests cannot pause.
func (m *machine) lapse(now clock.Instant) {
	if err := m.hold.failsafe.err; err != nil {
		m.warnf("epoch %d: the failsafe renewal failed: %v", m.lease.Epoch(), err)
	}
	if m.maxPause > 0 && m.phase == phaseServing && !m.hold.counted() {
		m.pause = pause{
			first: m.pause.first,
			epoch: m.lease.Epoch(),
			until: now.Add(m.maxPause),
			model: m.status.Model.GetDigest(),
		}
		m.pause.revivable = m.hold.failsafe.active || m.diskTrouble != nil && m.diskTrouble()
		if m.pause.revivable || m.demoteAborts {
			m.phase = phasePaused
			m.fence.since = now
			m.ended = election.ReasonNotRenewed
			m.setRole(RoleStandby)
			m.warnf("epoch %d is paused: %s", m.lease.Epoch(), m.ended)
			return
		}
	}
	m.abort(now, election.ReasonNotRenewed, true)
}

// revive leaves phasePaused under the same epoch.
func (m *machine) revive() {
	m.phase = phaseServing
	m.fence = freshFence()
	m.setRole(RolePrimary)
	m.logf("epoch %d continues: every voter has confirmed that it was not replaced", m.lease.Epoch())
}

// regranted reports whether the group's record is a grant under which paused requests continue.
func (m *machine) regranted() bool {
	return m.rec.GetHolder() == m.node && slices.ContainsFunc(m.consents, func(c consent) bool {
		return c.number == m.rec.GetNomination() && c.lapsed == m.pause.epoch
	})
}

// cutPaused cuts the paused requests, and then demotes the instance if that was put off.
func (m *machine) cutPaused(now clock.Instant) {
	m.pause = pause{}
	m.setRole(m.role.Kind)
	if m.phase == phasePaused {
		m.abort(now, election.ReasonNotRenewed, true)
	}
}

// tickPause cuts paused requests that can no longer continue.
func (m *machine) tickPause(now clock.Instant) {
	p := m.pause
	switch {
	case p.epoch == 0:
	case now >= p.until, m.stopping, m.rec.GetRevoked(), m.trouble() != "",
		m.status.State != pb.InstanceState_INSTANCE_STATE_READY, m.status.Model.GetDigest() != p.model,
		m.rec.GetEpoch() > p.epoch && m.rec.GetHolder() != m.node,
		m.lease.Epoch() != p.epoch && (m.lease.Epoch() != p.next || !m.held()):
		m.cutPaused(now)
	}
}

// followRole keeps the pause in step with a new role, and reports whether requests are paused.
func (p *pause) followRole(k RoleKind, epoch uint64) bool {
	switch {
	case k == RoleStandby && p.epoch == 0:
		p.first = 0
	case k == RolePrimary && p.first == 0:
		p.first = epoch
	case k == RolePrimary:
		*p = pause{first: p.first}
	}
	return p.epoch != 0
}

// continues reports whether requests that began under an epoch are still alive.
func (s Snapshot) continues(epoch uint64) bool {
	return s.FirstEpoch != 0 && s.FirstEpoch <= epoch && epoch <= s.Epoch
}

// AwaitLease waits while the requests of an epoch are paused, and reports whether Holds is true for
// it.
func (h *Holder) AwaitLease(ctx context.Context, epoch uint64) bool {
	for {
		s, news := h.watchSnapshot()
		if held := h.Holds(epoch); held || !s.continues(epoch) {
			return held
		}
		select {
		case <-news:
		case <-ctx.Done():
			return false
		case <-h.exit:
			return false
		}
	}
}
