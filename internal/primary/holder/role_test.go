// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"testing"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
)

// settable is a clock that a test moves.
type settable struct{ now clock.Instant }

func (c *settable) Now() clock.Instant { return c.now }

// TestPublishRole_LeaseSeemedOver: a pause between two readings of the clock must not
// keep the gate closed for the rest of the epoch.
func TestPublishRole_LeaseSeemedOver(t *testing.T) {
	c := &settable{now: clock.Instant(time.Hour)}
	var told []Role
	l := &loop{
		Holder: &Holder{changed: make(chan struct{}), cfg: Config{
			Profile: election.Lan,
			Clock:   c,
			OnRole:  func(r Role) { told = append(told, r) },
			OnLease: func(LeaseChange) {},
		}},
		machine: newMachine("n", "g", profile(), false),
	}
	want := Role{Kind: RolePrimary, Epoch: 5}
	l.machine.phase, l.machine.role = phaseServing, want
	l.machine.lease = election.NewLease("g", 5, time.Second, c.now.Add(-2*time.Second))
	l.machine.hold.announced, l.machine.hold.renewalsInFlight = true, maxRenewals
	l.publishRole(l.machine.role, l.machine.lease)
	if len(told) > 0 {
		t.Fatalf("told %v after the end of the lease", told)
	}
	l.step(evRenewed{epoch: 5, leaseStart: c.now, outcome: accepted})
	l.cancelPromote, l.cancelDemote = func() {}, func() {}
	if len(told) != 1 || told[0] != want {
		t.Fatalf("told %v, want %v", told, want)
	}
}

// TestHolds: what was begun under a lease may be answered while the instance drains, and not after
// the lease.
func TestHolds(t *testing.T) {
	c := &settable{now: clock.Instant(time.Hour)}
	h := &Holder{
		cfg:  Config{Clock: c},
		snap: Snapshot{Epoch: 5, Role: Role{Kind: RoleDraining, Epoch: 5}, ValidUntil: c.now.Add(time.Second)},
	}
	if _, primary := h.Primary(); primary || !h.Holds(5) || h.Holds(4) {
		t.Errorf("while it drains: primary %t, holds 5 %t, holds 4 %t", primary, h.Holds(5), h.Holds(4))
	}
	c.now = c.now.Add(time.Second)
	if h.Holds(5) {
		t.Error("the lease is over, and is held")
	}
}
