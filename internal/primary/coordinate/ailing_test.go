// SPDX-License-Identifier: Apache-2.0

package coordinate_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/primary/holder/holdertest"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestFailover_FrozenServer: a lease is renewed until its node is sure that the model server does
// not answer, and then runs out, since that does not obey either. Clients had nobody all the time.
func TestFailover_FrozenServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t, "n1", "n2")
		cl.lead(1)
		cl.serves("n1")
		cl.server("n1").On(nil, holdertest.Hang, nil)
		cl.server("n1").Set(func(s *holder.Status) {
			s.State, s.Silent = pb.InstanceState_INSTANCE_STATE_DOWN, time.Hour
		})
		wait.Until(t, patience, func() error { // not serves: the frozen one would go on if it woke up now
			if g, _ := cl.log.Group("g"); g.GetHolder() != "n2" {
				return fmt.Errorf("%v of %q", g.GetPhase(), g.GetHolder())
			}
			return nil
		})
		if got := cl.newest(); got.GetDetectMs() < uint64(time.Hour.Milliseconds()) {
			t.Errorf("the history knows of %d ms: %v", got.GetDetectMs(), got)
		}
	})
}

// TestFailover_FrozenWhileReady: a server that counts its lease may have counted to the end before
// its node is sure that it does not answer. The history says what is known.
func TestFailover_FrozenWhileReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t)
		frozen := holdertest.NewServer()
		frozen.Capable(pb.Capability_CAPABILITY_LEASE)
		cl.start("n1", frozen)
		cl.reported("n1")
		cl.lead(1)
		cl.serves("n1")
		cl.start("n2", holdertest.NewServer())
		cl.reported("n2")
		frozen.On(holdertest.Hang, holdertest.Hang, nil)
		wait.Until(t, patience, func() error { // not serves: see above
			if g, _ := cl.log.Group("g"); g.GetHolder() != "n2" {
				return fmt.Errorf("%v of %q", g.GetPhase(), g.GetHolder())
			}
			return nil
		})
		want := "lease expired: the instance of n1 was ready when last seen, and its node was releasing the lease: " +
			"the instance's lease timer expired: no Promote renewal reached the instance"
		if got := cl.newest().GetReason(); got != want {
			t.Errorf("the history says %q", got)
		}
	})
}
