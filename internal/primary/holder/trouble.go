// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"fmt"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// apply stores the instance's status, and ends the lease if the instance can no longer serve.
func (e evStatus) apply(m *machine, now clock.Instant) {
	const down = pb.InstanceState_INSTANCE_STATE_DOWN
	cameBack := m.known && m.status.State == down && e.status.State != down
	m.status = e.status
	m.known = true

	// Forget the failures that this status disproves.
	if e.status.State == pb.InstanceState_INSTANCE_STATE_READY {
		m.wakeErr = ""
		m.wasReady = true
	}
	if e.status.Model.GetDigest() == m.loadFailure.digest {
		m.loadFailure = evLoadFailed{} // the instance has that model after all
	}
	if cameBack {
		m.noteRestart(now)
	}

	m.cleanup.epoch = max(m.cleanup.epoch, e.status.Epoch)
	m.noteConnection(now)
	switch {
	case m.held():
		m.checkHealth(now)
	case m.phase == phaseFencing && m.gone(now):
		m.markSilenced(now)
	}
}

// checkHealth ends a held lease if the instance's new status calls for that.
func (m *machine) checkHealth(now clock.Instant) {
	m.noteServingStatus(now)
	if m.phase == phaseDraining && m.fence.demoting && m.gone(now) {
		m.endDrained(now) // the process has exited because it was told to
		return
	}

	if why := m.whyCannotServe(); why != "" {
		if m.phase == phasePromoting {
			m.backOff(now, why) // the status may arrive before the Promote call fails
		}
		m.fence.unhealthy = true
		// Release the epoch, unless the leader is waiting for the fence: its Handover is quicker.
		if len(m.fence.waiters) == 0 {
			m.fence.release = true
		}
		m.abort(now, why)
		return
	}

	shutsDown := m.hold.sawReady && m.status.State == pb.InstanceState_INSTANCE_STATE_DRAINING
	if m.phase == phaseServing && shutsDown {
		m.followShutdown(now)
	}
}

// unresponsive reports whether the instance does not answer, although its process may be running.
func (m *machine) unresponsive() bool {
	return m.status.State == pb.InstanceState_INSTANCE_STATE_DOWN && !m.status.Gone
}

// noteRestart gives an instance that was down a fresh start.
func (m *machine) noteRestart(now clock.Instant) {
	// Shorten the back-off, because the failures were the old process's. Keep it if that process
	// failed only once: a server that crashes in each promotion would otherwise never back off.
	if m.ownFailures > 1 {
		m.unwillingUntil = min(m.unwillingUntil, now.Add(firstBackoff))
	}
	m.ownFailures = 0
	m.demoteErr = nil
	m.promoteErr = ""
	m.restarts++

	// Retry at once any Demote that could not reach the instance while it was down.
	m.cleanup.retryAt = min(m.cleanup.retryAt, now)
	m.cleanup.tries = 0
	if m.phase == phaseFencing && !m.fence.demoting {
		m.fence.demoteAt = min(m.fence.demoteAt, now)
	}
}

// noteServingStatus records what a serving instance has reported since its promotion. A later
// status is compared with that to detect a restart.
func (m *machine) noteServingStatus(now clock.Instant) {
	if m.phase != phaseServing {
		return
	}
	if m.status.State == pb.InstanceState_INSTANCE_STATE_READY {
		m.hold.sawReady = true
	}
	if m.status.State != pb.InstanceState_INSTANCE_STATE_LIVE {
		m.hold.unable = "" // it is about a LIVE instance, which has no model
	}
	if m.status.Epoch == m.lease.Epoch() {
		m.hold.sawEpoch = true
	}

	// Note when the primary began LOADING, for loadingEnd. It does not count if the primary only
	// adds a model to those that it serves.
	loading := m.status.State == pb.InstanceState_INSTANCE_STATE_LOADING
	hasModels := m.hold.sawReady && len(m.status.Models) > 0
	switch {
	case !loading || hasModels:
		m.hold.loadingSince = never
	case m.hold.loadingSince == never:
		m.hold.loadingSince = now
	}
}

// whyCannotServe returns why the instance cannot serve under the lease, or empty if it can.
func (m *machine) whyCannotServe() string {
	status := m.status
	withReason := func(text string) string {
		if status.Reason != "" {
			return text + ": " + status.Reason
		}
		return text
	}
	serving := m.phase == phaseServing
	// A server that is LOADING but still has models is only adding one.
	loadsFromScratch := status.State == pb.InstanceState_INSTANCE_STATE_LOADING && len(status.Models) == 0
	switch {
	case !m.known:
		return ""
	case status.Gone:
		return withReason("the instance's process is gone")
	case status.State == pb.InstanceState_INSTANCE_STATE_FAILED:
		return withReason("the instance has failed")
	case status.State == pb.InstanceState_INSTANCE_STATE_DOWN:
		return withReason("the instance is down")
	case status.Epoch > m.lease.Epoch():
		return fmt.Sprintf("the instance has seen epoch %d", status.Epoch)
	case serving && m.hold.sawReady && loadsFromScratch:
		return withReason("the instance was restarted")
	case serving && m.hold.sawEpoch && status.Epoch != m.lease.Epoch():
		return withReason("the instance has lost its epoch: it was restarted")
	}
	return ""
}

// ailingFor returns how long the instance had been in trouble, and its clients had waited, when its
// failure became certain. It is 0 if the lease ends for another reason.
func (m *machine) ailingFor() time.Duration {
	switch status := m.status; {
	case !m.fence.unhealthy || status.Gone:
		return 0 // the instance is not the cause, or it has exited, which takes no time to confirm
	case status.State == pb.InstanceState_INSTANCE_STATE_DOWN:
		return status.Silent // how long it has not responded
	case status.State == pb.InstanceState_INSTANCE_STATE_FAILED:
		return max(status.Still, status.Silent) // how long its engine has shown no progress
	}
	return 0
}

// loadingEnd returns until when a new primary may report LOADING. It gets one lease of time,
// because the report may be older than its promotion.
func (m *machine) loadingEnd() clock.Instant {
	if m.hold.loadingSince == never {
		return never
	}
	return m.hold.loadingSince.Add(m.lease.TTL())
}
