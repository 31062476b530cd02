// SPDX-License-Identifier: Apache-2.0

package election

import (
	"time"

	"github.com/hastate/hastate/internal/base/clock"
)

// Promise is what one voter remembers of the failsafe renewals of one group. A holder that cannot
// commit a renewal extends its lease if every voter promises not to grant the group for one lease.
//
// A holder asks only while its lease is valid, and counts from when it asked. So one lease after
// a voter has seen the lease expire, no request is left that could extend it.
type Promise struct {
	// GivenAt is the time of the newest promise. As the leader, the voter waits one lease from then.
	GivenAt clock.Instant
	// ClosedAt is when the voter last decided that the lease of ClosedEpoch had expired.
	ClosedAt    clock.Instant
	ClosedEpoch uint64
}

// Give promises, unless the voter may have proposed a competing grant within the last lease.
// started is when its process began: an earlier process may have proposed one until then.
func (p *Promise) Give(epoch uint64, ttl time.Duration, started, now clock.Instant) bool {
	closed := started
	if epoch <= p.ClosedEpoch {
		closed = max(closed, p.ClosedAt)
	}
	if now <= closed.Add(WaiterTTL(ttl)) {
		return false
	}
	p.GivenAt = now
	return true
}

// Close ends the promises for an epoch, unless the newest one still binds the voter. It must succeed,
// after LeaseWait has returned 0, before the voter proposes a grant.
func (p *Promise) Close(epoch uint64, ttl time.Duration, now clock.Instant) bool {
	if p.GivenAt != 0 && now <= p.GivenAt.Add(WaiterTTL(ttl)) {
		return false
	}
	p.ClosedAt, p.ClosedEpoch = now, max(p.ClosedEpoch, epoch)
	return true
}
