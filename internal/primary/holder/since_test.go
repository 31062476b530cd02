// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"errors"
	"testing"
)

// TestMachineReleaseOfWhoNeverServed: clients have waited since it was granted the group.
func TestMachineReleaseOfWhoNeverServed(t *testing.T) {
	s := newScript(t, false)
	s.do(0, nominate(7))
	s.do(10*ms, s.grant(2000, 7))
	s.do(900*ms, evPromoted{epoch: 2000, err: errors.New("out of memory")})
	for _, a := range s.m.step(at(910*ms), evDemoted{epoch: 2000, call: s.m.fence.call}) {
		if r, ok := a.(actRelease); ok {
			if got := r.cmd.GetDetectMs(); got != 900 {
				t.Errorf("nobody has served for %d ms, it says", got)
			}
			return
		}
	}
	t.Error("it was not released")
}
