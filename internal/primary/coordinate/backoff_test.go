// SPDX-License-Identifier: Apache-2.0

package coordinate_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestExpiredLease_BacksOff: while no standby can replace a lost primary, the leader asks about
// once a second, and a standby that becomes ready takes over.
func TestExpiredLease_BacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t, "n1", "n2")
		cl.lead(1)
		cl.serves("n1")
		cl.sees("n2", pb.InstanceState_INSTANCE_STATE_DOWN)
		cl.isolate("n1", true)
		wait.Elapse(10 * time.Second)
		before := cl.canvasses.Load()
		wait.Elapse(20 * time.Second)
		if asked := cl.canvasses.Load() - before; asked == 0 || asked > 2*30 {
			t.Errorf("two nodes were asked %d times in 20 s", asked)
		}
		cl.sees("n2", pb.InstanceState_INSTANCE_STATE_READY)
		cl.serves("n2")
	})
}
