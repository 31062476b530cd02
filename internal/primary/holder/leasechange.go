// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"github.com/hastate/hastate/internal/base/clock"
)

// LeaseChange reports that a lease has begun or was renewed, or that the instance is confirmed
// silent after it. The instance may act from From to Until of an epoch's last change. That covers
// every phase, because Promote is an act too.
type LeaseChange struct {
	Group string
	Epoch uint64
	// From is when the holder took up the committed grant, by its own clock. It first acts under
	// the epoch then. It is 0 for the end of an epoch that a former process of this node held.
	From clock.Instant
	// Until is when the lease expires unless it is renewed. With Ended, it is an instant at which
	// the instance was silent, no earlier than the confirmation. That may be after the lease
	// expired.
	Until clock.Instant
	Ended bool
}

// tellHeld calls OnLease if a lease has begun or was renewed.
func (l *loop) tellHeld() {
	m := l.machine
	if !m.held() {
		return
	}
	change := LeaseChange{Group: l.cfg.Group, Epoch: m.lease.Epoch(), From: m.hold.takenAt, Until: m.lease.ValidUntil()}
	if change != l.toldLease {
		l.toldLease = change
		l.cfg.OnLease(change)
	}
}

// tellEnded calls OnLease if the instance has been silenced after a lease. An abort alone is not
// reported: until the instance is silent, it may act for as long as the lease would have lasted.
func (l *loop) tellEnded(now clock.Instant) {
	epoch := l.machine.silencedEpoch
	if epoch == l.toldSilenced {
		return
	}
	l.toldSilenced = epoch
	change := LeaseChange{Group: l.cfg.Group, Epoch: epoch, Until: now, Ended: true}
	// From stays 0 if this process never acted under the epoch.
	if l.toldLease.Epoch == epoch {
		change.From = l.toldLease.From
	}
	l.cfg.OnLease(change)
}
