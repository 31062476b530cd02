// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"math"
	"sync/atomic"
	"testing"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// willing is a holder that takes every drain back.
type willing struct{ still }

func (willing) CancelDrain(context.Context, string, *peerpb.CancelDrainRequest) (*peerpb.CancelDrainResponse, error) {
	return &peerpb.CancelDrainResponse{Serves: true}, nil
}

// A holder that did not answer in time may drain on after its switchover has ended. When that drain
// is cancelled it serves: were it lost later, the history must not count from the drain on.
func TestCancelledDrainIsForgotten(t *testing.T) {
	g := &pb.Group{Name: "g", Epoch: 9, Holder: "n1", Phase: pb.GroupPhase_GROUP_PHASE_SERVING}
	s := willing{still{t: t, group: g}}
	c, err := New(Config{
		NodeID: "n1", Term: 1, Nominations: new(atomic.Uint32), State: s, Proposer: s, Peers: s,
		StoredAt: func(uint64) clock.Instant { return 0 }, Profile: election.Lan,
	})
	if err != nil {
		t.Fatal(err)
	}
	c.noteDrain("g", 9)
	if err := c.CancelSwitchover(t.Context(), "g"); err != nil {
		t.Fatal(err)
	}
	if since := c.drainsSince(g); since != math.MaxInt64 {
		t.Errorf("it counts as draining since %v", since)
	}
}
