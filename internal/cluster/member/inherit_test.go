// SPDX-License-Identifier: Apache-2.0

package member

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestJoin_WhoseIDHoldsALease: a new node would release what a removed one with its id still holds,
// or a replica that was lost.
func TestJoin_WhoseIDHoldsALease(t *testing.T) {
	w := newWorld("n1", "n2", "n3")
	w.add("n5", raft.Nonvoter)
	w.silence("n5")
	w.newcomer("n4", "n4:2")
	w.groups = []*pb.Group{{Name: "a", Holder: "n4"}, {Name: "b", Holder: "n5"}}
	w.leaseLeft = 3 * time.Second
	m := newMembership(t, w)
	join := func(id, address string) error {
		_, err := m.Join(
			t.Context(),
			&peerpb.JoinRequest{FeatureLevel: feature.Highest, NodeId: id, Address: address, Empty: true},
		)
		return err
	}
	// The name of a host may have moved with its node, so that it says nothing when a lost replica
	// comes back where it was.
	for address, group := range map[string]string{"n4:2": "group a", "n5:2": "group b", "n5:1": "group b"} {
		err := join(address[:2], address)
		if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), group) {
			t.Errorf("%s joins: %v", address, err)
		}
	}
	_, err := m.Add(t.Context(), "n4", "n4:2", false)
	wantIs(t, err, hastate.ErrPrecondition)
	if w.story() != "" {
		t.Fatalf("did %q", w.story())
	}
	// There may be nobody else to hold the group: it names the former holder for ever then.
	w.locked(func() { w.leaseLeft = 0 })
	if err := errors.Join(join("n4", "n4:2"), join("n5", "n5:1"), join("n5", "n5:2")); err != nil {
		t.Error(err)
	}
}
