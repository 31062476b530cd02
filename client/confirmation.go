// SPDX-License-Identifier: Apache-2.0

package client

import (
	"sync"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// unconfirmedLeases is after how many leases without a confirmation a watch withdraws its
	// primary. That leaves time for an election, or to move on from a silent node.
	unconfirmedLeases = 3
	// minLease is the shortest lease that a watch assumes.
	minLease = time.Second
)

// primaryFeed sends the values of WatchPrimary, and withdraws a primary that is not confirmed.
type primaryFeed struct {
	mu  sync.Mutex // guards all below
	out chan Primary
	// sent is the last value, or nil.
	sent *Primary
	// expiry withdraws it. It is nil while there is nothing to withdraw.
	expiry *time.Timer
}

// confirm takes what a node has just said, and the length of the group's lease.
func (f *primaryFeed) confirm(p Primary, lease time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stopExpiry()
	if p.NodeID == "" {
		// A node names no holder, but keeps the phase, when it sees that the lease has run out.
		p.Unconfirmed = p.Phase == pb.GroupPhase_GROUP_PHASE_SERVING || p.Phase == pb.GroupPhase_GROUP_PHASE_GRANTED
		if p.Unconfirmed && f.sent != nil && f.sent.Epoch == p.Epoch {
			p.Address = f.sent.Address
			p.Model = f.sent.Model
		}
		f.send(p)
		return
	}

	f.send(p)
	var expiry *time.Timer
	expiry = time.AfterFunc(unconfirmedLeases*lease, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.expiry == expiry {
			p.NodeID = ""
			p.Unconfirmed = true
			f.send(p)
		}
	})
	f.expiry = expiry
}

// send passes on a value that differs from the last. mu must be held.
func (f *primaryFeed) send(p Primary) {
	if f.sent == nil || !f.sent.equal(p) {
		f.sent = &p
		replace(f.out, p)
	}
}

// stopExpiry cancels the withdrawal. mu must be held.
func (f *primaryFeed) stopExpiry() {
	if f.expiry != nil {
		f.expiry.Stop()
		f.expiry = nil
	}
}

func (f *primaryFeed) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stopExpiry()
	close(f.out)
}
