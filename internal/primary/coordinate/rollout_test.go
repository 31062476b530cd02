// SPDX-License-Identifier: Apache-2.0

package coordinate_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// While a rollout is under way a standby that has the previous model takes over, and keeps what it
// has; without one it is no candidate. So does one that has the target, when a way back was given
// up.
func TestRollout_EitherModelTakesOver(t *testing.T) {
	older := &pb.ModelRef{Name: "m", Version: "1", Digest: "old"}
	newer := &pb.ModelRef{Name: "m", Version: "2", Digest: "new"}
	for _, c := range []struct {
		phase      pb.RolloutPhase
		has, wants *pb.ModelRef
	}{
		{pb.RolloutPhase_ROLLOUT_PHASE_RUNNING, older, newer},
		{pb.RolloutPhase_ROLLOUT_PHASE_FAILED, newer, older},
	} {
		t.Run(c.phase.String(), func(t *testing.T) {
			cl := newCluster(t, "a")
			cl.server("a").Set(func(s *holder.Status) { s.Model = c.has })
			wait.Until(t, patience, func() error {
				if got := cl.nodes["a"].h.Status().Status.Model.GetDigest(); got != c.has.GetDigest() {
					return fmt.Errorf("it has %q", got)
				}
				return nil
			})
			cl.log.Change("g", func(g *pb.Group) { g.DesiredModel = c.wants })
			cl.lead(1)
			wait.Until(t, patience, func() error {
				if len(cl.server("a").Calls()) == 0 { // it is told to load the other one, and cannot
					return errors.New("the holder has not looked yet")
				}
				return nil
			})
			if g, _ := cl.log.Group("g"); g.GetEpoch() != 0 {
				t.Fatalf("an instance with another model than the group wants was granted it: %v", g)
			}
			cl.log.SetRollout(&pb.Rollout{Group: "g", Phase: c.phase, Target: newer, Previous: older, Paused: true})
			cl.serves("a")
			if p := cl.server("a").Promotions(); len(p) == 0 || p[0].Model.GetDigest() != c.has.GetDigest() {
				t.Fatalf("it was promoted with %v", p)
			}
		})
	}
}
