// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"fmt"
	"time"

	"github.com/hastate/hastate/instance/verdict"
	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// apply looks whether the instance can still do what it is held for.
func (e evStatus) apply(m *machine, now clock.Instant) {
	const down = pb.InstanceState_INSTANCE_STATE_DOWN
	back := m.known && m.status.State == down && e.status.State != down
	m.status = e.status
	m.known = true
	if e.status.State == pb.InstanceState_INSTANCE_STATE_READY {
		m.wakeErr = ""
		m.wasReady = true
	}
	if e.status.Model.GetDigest() == m.unloaded.digest {
		m.unloaded = evLoadFailed{} // it has it after all
	}
	if back {
		m.comeBack(now)
	}
	m.clean.epoch = max(m.clean.epoch, e.status.Epoch)
	switch m.phase {
	case phasePromoting, phaseServing, phaseDraining:
		m.observe(now)
		if m.phase == phaseDraining && m.fence.demoting && m.gone(now) {
			m.drained(now) // it has ended because it was told to
			return
		}
		if why := m.trouble(); why != "" {
			if m.phase == phasePromoting {
				m.backOff(now, why) // that it is down may be known before the call has failed
			}
			m.fence.sick = true
			// Who waits for the end of a drain hands over sooner than it is released.
			m.abort(now, why, len(m.fence.waiters) == 0)
		} else if m.phase == phaseServing &&
			m.hold.sawReady &&
			e.status.State == pb.InstanceState_INSTANCE_STATE_DRAINING {
			m.followShutdown(now)
		}
	case phaseFencing:
		if m.gone(now) {
			m.silenced(now)
		}
	}
}

// comeBack: what the instance could not be told while it was down it is told at once. Nor does it
// back off for long over what another process has failed, unless that ended at its first failure:
// one that ends in each promotion would be tried again and again.
func (m *machine) comeBack(now clock.Instant) {
	if m.ownFailures > 1 {
		m.unwillingUntil = min(m.unwillingUntil, now.Add(firstBackoff))
	}
	m.ownFailures = 0
	m.demoteErr = nil
	m.promoteErr = ""
	m.restarts++
	m.clean.at = min(m.clean.at, now)
	m.clean.tries = 0
	if m.phase == phaseFencing && !m.fence.demoting {
		m.fence.demoteAt = min(m.fence.demoteAt, now)
	}
}

// observe notes what the instance has shown since it was promoted.
func (m *machine) observe(now clock.Instant) {
	h := &m.hold
	s := m.status
	if m.phase != phaseServing {
		return
	}
	h.sawReady = h.sawReady || s.State == pb.InstanceState_INSTANCE_STATE_READY
	if s.State != pb.InstanceState_INSTANCE_STATE_LIVE {
		h.unable = ""
	}
	h.sawEpoch = h.sawEpoch || s.Epoch == m.lease.Epoch()
	switch {
	case s.State != pb.InstanceState_INSTANCE_STATE_LOADING, h.sawReady && len(s.Models) > 0: // or it loads one more
		h.loadingSince = never
	case h.loadingSince == never:
		h.loadingSince = now
	}
}

// trouble is why the instance cannot go on under the lease, empty if it can.
func (m *machine) trouble() string {
	s := m.status
	serving := m.phase == phaseServing
	why := func(text string) string {
		if s.Reason != "" {
			return text + ": " + s.Reason
		}
		return text
	}
	switch {
	case !m.known:
		return ""
	case s.Gone:
		return why("the instance's process is gone")
	case s.State == pb.InstanceState_INSTANCE_STATE_FAILED && !m.spared():
		return why("the instance has failed")
	case s.State == pb.InstanceState_INSTANCE_STATE_DOWN:
		return why("the instance is down")
	case s.Epoch > m.lease.Epoch():
		return fmt.Sprintf("the instance has seen epoch %d", s.Epoch)
	case serving && m.hold.sawReady && s.State == pb.InstanceState_INSTANCE_STATE_LOADING && len(s.Models) == 0:
		// See observe.
		return why("the instance was restarted")
	case serving && m.hold.sawEpoch && s.Epoch != m.lease.Epoch():
		return why("the instance has lost its epoch: it was restarted")
	}
	return ""
}

// ailing is for how long the instance had been in trouble when that was certain, 0 if it is not the
// instance that ends the lease: its clients have waited since.
func (m *machine) ailing() time.Duration {
	switch s := m.status; {
	case !m.fence.sick || s.Gone:
		return 0
	case s.State == pb.InstanceState_INSTANCE_STATE_DOWN:
		return s.Silent
	case s.State == pb.InstanceState_INSTANCE_STATE_FAILED:
		return max(s.Still, s.Silent)
	}
	return 0
}

// spareTime is how much longer an instance may stand still that is spared: twice as long again as
// by default.
const spareTime = 4 * time.Minute

var reasonSpared = fmt.Sprintf("the model server may be processing the prompt that stalled the previous primary, "+
	"and gets %v more, or until 'hactl group resume'",
	spareTime)

// tickSpared ends an instance that was spared for long enough: two engines may hang in a row, too.
func (m *machine) tickSpared(now clock.Instant) {
	h := &m.hold
	switch {
	case !m.spared():
		h.spareEnd = never
	case h.spareEnd == never:
		h.spareEnd = now.Add(spareTime)
		m.warnf("epoch %d continues: %s: %s", m.lease.Epoch(), reasonSpared, m.status.Reason)
	case now >= h.spareEnd:
		m.fence.sick = true
		m.abort(
			now,
			fmt.Sprintf("the instance has failed, even after a grace period of %v: %s", spareTime, m.status.Reason),
			true,
		)
	}
}

// spared reports whether the instance has failed in a way in which a long prompt would look the
// same, as the primary before it had: clients repeat their prompts, and one after the other would
// be ended for the same work.
func (m *machine) spared() bool {
	return m.status.State == pb.InstanceState_INSTANCE_STATE_FAILED && !m.status.Gone &&
		verdict.MayBePrompt(m.status.Reason) && verdict.MayBePrompt(m.lost)
}

// loadingEnd is until when a primary may report LOADING if it has not been
// READY since it was promoted: the report may be older than the promotion.
func (m *machine) loadingEnd() clock.Instant {
	if m.hold.loadingSince == never {
		return never
	}
	return m.hold.loadingSince.Add(m.lease.TTL())
}

func (m *machine) stuckLoading(now clock.Instant) string {
	if now < m.loadingEnd() {
		return ""
	}
	return "the instance did not become ready after its promotion"
}
