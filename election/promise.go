// SPDX-License-Identifier: Apache-2.0

package election

import (
	"time"

	"github.com/hastate/hastate/internal/base/clock"
)

// Promise is what one voter remembers of the failsafe renewals of one group. A holder that cannot
// commit a renewal extends its lease if every voter promises not to grant the group for one lease.
//
// No grant that can succeed is proposed while the lease is valid. So a voter needs to vouch only
// for the time since the lease expired: see Lease.Overrun.
type Promise struct {
	// GivenAt is the time of the newest promise. As the leader, the voter waits one lease from
	// then.
	GivenAt clock.Instant
	// ClosedAt is when the voter last decided that the lease of ClosedEpoch had expired.
	ClosedAt    clock.Instant
	ClosedEpoch uint64
}

// Overrun is the longest that the lease can have been expired when a voter promises, if the holder
// accepts promises until deadline. It allows for a slow clock at the holder.
func (l Lease) Overrun(deadline clock.Instant) time.Duration {
	d := max(deadline.Sub(l.ValidUntil()), 0)
	return d + (d+RhoInverse-2)/(RhoInverse-1)
}

// Give promises, unless the voter may have proposed a competing grant within the last overrun.
// started is when its process began: an earlier process may have proposed one until then.
func (p *Promise) Give(epoch uint64, overrun time.Duration, started, now clock.Instant) bool {
	closed := started
	if epoch <= p.ClosedEpoch {
		closed = max(closed, p.ClosedAt)
	}
	if overrun > 0 && now <= closed.Add(WaiterTTL(overrun)) {
		return false
	}
	p.GivenAt = now
	return true
}

// Close ends the promises for an epoch, unless the newest one still binds the voter. It must
// succeed, after LeaseWait has returned 0, before the voter proposes a grant.
func (p *Promise) Close(epoch uint64, ttl time.Duration, now clock.Instant) bool {
	if p.GivenAt != 0 && now <= p.GivenAt.Add(WaiterTTL(ttl)) {
		return false
	}
	p.ClosedAt = now
	p.ClosedEpoch = max(p.ClosedEpoch, epoch)
	return true
}
