// SPDX-License-Identifier: Apache-2.0

package impairment

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestDescribe_StaleStandbyIsEligibleAsSoonAsItRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stale atomic.Pointer[string]
		stale.Store(new("stalled"))
		m := &Monitor{
			NodeID:       "n2",
			Group:        func(string) (*pb.Group, bool) { return &pb.Group{Holder: "n1"}, true },
			OtherGates:   func() []string { return nil },
			RouteProblem: func(string) string { return "" },
			Stale:        func() string { return *stale.Load() },
		}
		go func() { _ = m.Run(t.Context()) }()
		expect := func(want string) {
			t.Helper()
			synctest.Wait()
			var r peerpb.CanvassResponse
			m.Describe("g", &r)
			if r.GetImpaired() != want {
				t.Errorf("got %q, want %q", r.GetImpaired(), want)
			}
		}
		wait.Elapse(settleTime / 2)
		expect("")
		wait.Elapse(settleTime)
		expect("stalled")
		stale.Store(new(""))
		expect("")
	})
}
