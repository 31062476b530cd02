// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"errors"
	"testing"
	"time"

	"github.com/hastate/hastate/election"
)

func TestMachineFailsafe(t *testing.T) {
	s := newScript(t, false)
	s.m.hasFailsafe = true
	s.serve()
	asks := func(d time.Duration) bool {
		for _, a := range s.m.step(at(d), evTimer{}) {
			if f, ok := a.(actFailsafe); ok {
				return f.leaseStart == at(d)
			}
		}
		return false
	}
	if asks(500*ms) || !asks(600*ms) || asks(610*ms) {
		t.Fatal("the voters are not asked once, after half of the lease")
	}
	want := at(600 * ms).Add(election.HolderTTL(1200 * ms))
	s.do(900*ms, evFailsafe{epoch: 5, leaseStart: at(600 * ms), deadline: at(time.Second)})
	s.do(920*ms, evFailsafe{epoch: 5, leaseStart: at(700 * ms), deadline: at(920 * ms)})
	s.do(950*ms, evFailsafe{epoch: 4, leaseStart: at(900 * ms), deadline: never})
	s.do(1300*ms, evFailsafe{epoch: 5, leaseStart: at(1200 * ms), err: errors.New("refused")})
	if got := s.m.lease.ValidUntil(); got != want {
		t.Errorf("the lease is off by %v", got.Sub(want))
	}
	if asks(2000 * ms) {
		t.Error("an expired holder asks")
	}
}
