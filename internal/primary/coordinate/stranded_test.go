// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"slices"
	"sync/atomic"
	"testing"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// One try that finds nobody strands no group, and one that finds somebody ends it.
func TestStranded(t *testing.T) {
	s := &reported{
		t: t, group: &pb.Group{Name: "g"},
		instances: []*pb.Instance{{NodeId: "n2"}, {NodeId: "n3"}},
	}
	c, err := New(Config{
		NodeID: "n1", Term: 1, Nominations: new(atomic.Uint32), State: s, Proposer: s, Peers: s,
		StoredAt: func(uint64) clock.Instant { return 0 }, Profile: election.Lan,
	})
	if err != nil {
		t.Fatal(err)
	}
	g := c.standing("g")
	for range strandedAfter {
		if got := c.Stranded(); got != nil {
			t.Errorf("after %d tries: %q", g.tries, got)
		}
		c.elected(g, s.group, &noneError{})
	}
	if got := c.Stranded(); !slices.Equal(got, []string{"n2", "n3"}) {
		t.Errorf("after %d tries: %q", g.tries, got)
	}
	c.elected(g, s.group, nil)
	if got := c.Stranded(); got != nil {
		t.Errorf("it was granted: %q", got)
	}
}
