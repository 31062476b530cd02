// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const reasonUnclean = "its instance may still serve under an older epoch: it is demoted first"

// cleanup is the state of demoting an instance that may be promoted under an epoch that this
// process does not hold. For example, a former process of this node may have exited without
// demoting it, and before its grant reached the stored state. Such an instance is unclean. It is no
// candidate, because it would keep serving under an epoch that the cluster considers over.
type cleanup struct {
	needed bool
	// startupOnly is set if a former process is the only reason for the cleanup. An instance that
	// reports an epoch and the role STANDBY is then trusted. Without an epoch, the report may come
	// from its adapter, which is as new as this process.
	startupOnly bool
	// epoch is the newest epoch known, or 0 if none was ever granted.
	epoch uint64
	// call is the number of the Demote or kill in flight, or 0.
	call int
	// tries counts the Demote calls that have failed in a row.
	tries   int
	retryAt clock.Instant
	// killing is set if the call in flight is a kill.
	killing bool
	// neededAgain is set if a new reason for a cleanup has arisen since the kill began.
	neededAgain bool
}

// pending reports whether the instance has to be demoted. That needs an epoch to have been granted.
func (c *cleanup) pending() bool { return c.needed && c.epoch > 0 }

// cleanupTries is how often a cleanup's Demote may fail before the instance is killed.
const cleanupTries = 3

// markUnclean records that the instance may be promoted under epoch, or a lower one.
func (m *machine) markUnclean(epoch uint64) {
	m.cleanup.needed = true
	m.cleanup.startupOnly = false
	m.cleanup.neededAgain = true
	m.cleanup.epoch = max(m.cleanup.epoch, epoch)
}

// unclean reports whether the instance may still be promoted under an old epoch. It first records
// the given epoch, which is the leader's: this node may not know yet that any was granted.
func (m *machine) unclean(epoch uint64) bool {
	m.cleanup.epoch = max(m.cleanup.epoch, epoch)
	return m.cleanup.pending()
}

// tickCleanup demotes an unclean instance while no lease is held.
func (m *machine) tickCleanup(now clock.Instant) {
	callInFlight := m.cleanup.call != 0
	if !m.cleanup.needed || callInFlight {
		return
	}
	// No Demote is needed if the process is gone, or if the instance itself confirms after a start
	// of this node that it is a standby. See cleanup.startupOnly.
	reportsStandby := m.status.Epoch > 0 && m.status.Role == pb.Role_ROLE_STANDBY
	if m.gone(now) || (m.cleanup.startupOnly && reportsStandby) {
		m.cleanup.needed = false
		return
	}
	// Demote needs an epoch. Until one is known, the group may never have had a primary.
	if m.cleanup.epoch == 0 || now < m.cleanup.retryAt {
		return
	}
	m.cleanup.call = m.nextCall()
	m.emit(actDemote{
		epoch:    m.cleanup.epoch,
		call:     m.cleanup.call,
		mode:     pb.DemoteMode_DEMOTE_MODE_ABORT,
		deadline: m.profile.Lease,
		timeout:  m.profile.Lease,
	})
}

// afterCleanupDemote finishes the cleanup, or schedules its next attempt.
func (m *machine) afterCleanupDemote(now clock.Instant, e evDemoted) {
	m.cleanup.call = 0
	if e.err == nil {
		m.cleanup.needed = false
		m.cleanup.tries = 0
		m.logf("starting as standby (no previous lease)")
		return
	}
	if newest, stale := refusedAsStale(e.err); stale && newest > m.cleanup.epoch {
		m.cleanup.epoch = newest // tick repeats the Demote with this epoch
		return
	}

	// The Demote has failed. Retry it later. Warn only once, and not if the instance is down.
	m.demoteErr = e.err
	if m.cleanup.tries == 0 && m.status.State != pb.InstanceState_INSTANCE_STATE_DOWN {
		m.warnf("cannot demote the instance to standby; it is ineligible until demotion succeeds: %v", e.err)
	}
	m.cleanup.retryAt = now.Add(retry.Delay(m.cleanup.tries, firstRetry, lastRetry))
	m.cleanup.tries++

	// Kill the instance as a last resort, unless the gate fences it. One that times its lease and does
	// not respond is left to its watchdog.
	retryIsFutile := m.cleanup.tries >= cleanupTries || demoteUnsupported(e.err)
	mayBePaused := m.unresponsive() && m.info.Has(pb.Capability_CAPABILITY_LEASE)
	if m.canKill && !m.gateFences && retryIsFutile && !mayBePaused {
		m.cleanup.call = m.nextCall()
		m.cleanup.killing = true
		m.cleanup.neededAgain = false
		m.emit(actKill{
			epoch:   m.cleanup.epoch,
			call:    m.cleanup.call,
			timeout: max(m.hold.margin, time.Second),
			reason:  "the instance may still serve under an old epoch and cannot be demoted to standby",
		})
	}
}

// afterCleanupKill handles the result of killing an instance that a cleanup could not demote.
func (m *machine) afterCleanupKill(now clock.Instant, err error) {
	m.cleanup.call = 0
	m.cleanup.killing = false
	if err == nil {
		// The kill settles only the reasons that arose before it began.
		m.cleanup.needed = m.cleanup.neededAgain
		m.cleanup.tries = 0
		return
	}
	m.warnf("cannot kill the model server; it is ineligible until that succeeds: %v", err)
	m.cleanup.retryAt = now.Add(retry.Delay(m.cleanup.tries, firstRetry, lastRetry))
}
