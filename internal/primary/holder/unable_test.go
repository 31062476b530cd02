// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A primary that cannot load its model, and that no other takes over from, is tried every half a
// minute: the log says so once.
func TestMachineUnable_SaysItOnce(t *testing.T) {
	s := newScript(t, false)
	s.serve()
	now, said := 40*ms, 0
	stands := func(state pb.InstanceState) { s.do(now, evStatus{status: Status{State: state, Epoch: 5}}) }
	tries := func(why string, want int) {
		t.Helper()
		now += ms
		for _, a := range s.m.step(at(now), evUnable{epoch: 5, why: why}) {
			if l, ok := a.(actLog); ok && l.warn {
				said++
			}
		}
		if said != want || s.m.whyUnable() == "" {
			t.Errorf("%s: said %d times, want %d; it is unable: %q", why, said, want, s.m.whyUnable())
		}
	}
	stands(pb.InstanceState_INSTANCE_STATE_LIVE)
	tries("out of memory", 1)
	tries("out of memory", 1)
	tries("CUDA error", 2)
	stands(pb.InstanceState_INSTANCE_STATE_READY)
	stands(pb.InstanceState_INSTANCE_STATE_LIVE)
	tries("CUDA error", 3)
}
