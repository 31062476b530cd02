// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"maps"
	"slices"
	"testing"

	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestVacantSince: the time of an earlier vacancy is not that of the next, and is kept while it
// lasts.
func TestVacantSince(t *testing.T) {
	for _, c := range []struct {
		phase pb.GroupPhase
		epoch uint64
		want  clock.Instant
	}{
		{pb.GroupPhase_GROUP_PHASE_VACANT, 7, 100},
		{pb.GroupPhase_GROUP_PHASE_VACANT, 9, 200},
		{pb.GroupPhase_GROUP_PHASE_SERVING, 9, 0},
		{pb.GroupPhase_GROUP_PHASE_GRANTED, 9, 0},
		{pb.GroupPhase_GROUP_PHASE_SERVING, 7, 0},
	} {
		s := &standing{vacant: 7, since: 100}
		if got := s.vacantSince(&pb.Group{Phase: c.phase, Epoch: c.epoch}, 200); got != c.want {
			t.Errorf("%v of epoch %d: since %d, want %d", c.phase, c.epoch, got, c.want)
		}
	}
}

// A group that is deleted and made anew is vacant since then, and what is under way is not
// forgotten.
func TestForgetDeleted(t *testing.T) {
	c := &Coordinator{groups: map[string]*standing{
		"stays":     {since: 100},
		"deleted":   {since: 100},
		"ordered":   {order: &order{}},
		"attempted": {busy: make(chan struct{})},
	}}
	c.forgetDeleted([]*pb.Group{{Name: "stays"}})
	if got := slices.Sorted(maps.Keys(c.groups)); !slices.Equal(got, []string{"attempted", "ordered", "stays"}) {
		t.Errorf("it remembers %q", got)
	}
	if since := c.standing("deleted").since; since != 0 {
		t.Errorf("the new group is vacant since %d", since)
	}
}
