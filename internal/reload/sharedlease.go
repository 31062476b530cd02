// SPDX-License-Identifier: Apache-2.0

package reload

import (
	"context"
	"sync/atomic"
	"unsafe"

	"github.com/cespare/xxhash/v2"

	"github.com/hastate/hastate/internal/base/clock"
)

// This file lets the earlier processes of a node see the leases of its current one. After
// a reload, an old gate still has responses of the local primary, and may relay them only while the
// node holds a valid lease.
//
// The leases are in shared memory, so the end of one is visible before its holder releases it, and
// one expires by the host's clock even if its holder hangs. Only the current process writes.
// Different releases share the memory, so its layout must stay the same.

// LeaseTable has a Lease for each group. Its zero value is empty.
type LeaseTable [128]Lease

// LeaseTableSize is that of a Table, in bytes.
const LeaseTableSize = int(unsafe.Sizeof(LeaseTable{}))

// LeasesIn returns the Table in a mapping of Size bytes.
func LeasesIn(memory []byte) *LeaseTable {
	return (*LeaseTable)(unsafe.Pointer(&memory[:LeaseTableSize][0])) //nolint:gosec // it has no pointers
}

// Of returns a group's Lease, or nil if t is nil or full.
func (t *LeaseTable) Of(group string) *Lease {
	if t == nil {
		return nil
	}
	name := xxhash.Sum64String(group) | 1 // 0 marks a free entry
	for i := range t {
		if t[i].name.Load() == name || t[i].name.CompareAndSwap(0, name) {
			return &t[i]
		}
	}
	return nil
}

// Lease is a run of epochs that one node has held, without another node's grant between them.
type Lease struct {
	name   atomic.Uint64
	first  atomic.Uint64
	latest atomic.Uint64
	// until is when the latest epoch's lease expires, or 0 while none is held.
	until atomic.Int64
}

// Publish records the lease that the node holds. previous is the group's epoch before that grant.
// until is 0 if the node holds none. l may be nil.
func (l *Lease) Publish(epoch, previous uint64, until clock.Instant) {
	if l == nil {
		return
	}
	if until != 0 && epoch != l.latest.Load() {
		if continues := previous != 0 && previous == l.latest.Load(); !continues {
			l.first.Store(epoch)
		}
		l.latest.Store(epoch)
	}
	l.until.Store(int64(until))
}

// Holds reports whether requests that began under an epoch may go on now.
func (l *Lease) Holds(epoch uint64, now func() clock.Instant) bool {
	until := clock.Instant(l.until.Load()) // before first, which Publish writes earlier
	return l.Continues(epoch) && now() < until
}

// Continues reports whether an epoch belongs to the node's latest run, whose lease may return.
func (l *Lease) Continues(epoch uint64) bool {
	return l.first.Load() <= epoch && epoch <= l.latest.Load()
}

type leasesKey struct{}

// WithLeases returns a context that carries t to a node.
func WithLeases(ctx context.Context, t *LeaseTable) context.Context {
	return context.WithValue(ctx, leasesKey{}, t)
}

// LeasesFromContext returns the Table in ctx, or nil.
func LeasesFromContext(ctx context.Context) *LeaseTable {
	t, _ := ctx.Value(leasesKey{}).(*LeaseTable)
	return t
}
