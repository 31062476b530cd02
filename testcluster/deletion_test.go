// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// serves waits until a group has a primary under an epoch above, as a watch of it says.
func serves(t *testing.T, told <-chan client.Primary, above uint64) client.Primary {
	t.Helper()
	ctx := within(t)
	for {
		select {
		case p := <-told:
			if p.Serving() && p.Epoch > above {
				return p
			}
		case <-ctx.Done():
			t.Fatalf("no primary above epoch %d", above)
		}
	}
}

// A node leaves a group, which is deleted, and comes back to it: whoever watches is told of a
// vacancy, and then of a higher epoch.
func TestDeleteGroup(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const side = "side"
		c := New(t, Options{Configure: func(c *node.Config) {
			if c.NodeID == "n3" {
				c.Instances[0].Group = side
			}
		}})
		told, err := c.Client().WatchPrimary(t.Context(), side)
		if err != nil {
			t.Fatal(err)
		}
		before := serves(t, told, 0)
		conn := dial(t, c.Members[0])
		groups := pb.NewGroupServiceClient(conn)
		attempt := func(sessions bool) error {
			_, err := groups.DeleteGroup(within(t), &pb.DeleteGroupRequest{Group: side, Sessions: sessions})
			return hastate.FromStatus(err)
		}
		refused := func(sessions bool, why string) {
			t.Helper()
			wait.Until(t, Patience, func() error { // the versions of the others are heard of soon, and a lease runs out
				err := attempt(sessions)
				if err == nil {
					t.Fatalf("the group was deleted, want %q", why)
				}
				if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), why) {
					return err
				}
				return nil
			})
		}
		refused(true, "has an instance at n3")

		third := c.Member("n3")
		third.Stop()
		refused(true, "hactl member remove n3")
		third.Config().Instances[0].Group = hastate.DefaultGroup
		third.Start()
		c.WaitReady()
		_, err = pb.NewSessionServiceClient(conn).Put(within(t), &pb.PutRequest{
			Session: &pb.Session{Group: side, Id: "s"},
		})
		if err != nil {
			t.Fatal(err)
		}
		refused(false, "has sessions")
		wait.Until(t, Patience, func() error { return attempt(true) })
		for _, m := range c.Members {
			wait.Until(t, Patience, func() error {
				if _, ok := m.Node().Machine().Group(side); ok || len(m.Node().Machine().Instances(side)) > 0 {
					return fmt.Errorf("%s has the group yet", m.ID)
				}
				return nil
			})
		}

		third.Stop()
		third.Config().Instances[0].Group = side
		third.Start()
		if after := serves(t, told, before.Epoch); after.NodeID != "n3" {
			t.Errorf("the primary is %+v", after)
		}
	})
}

func TestFormerInstanceIsRemoved(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		recorded := func(want int) {
			t.Helper()
			wait.Until(t, Patience, func() error {
				if all := c.Member("n1").Node().Machine().Instances(hastate.DefaultGroup); len(all) != want {
					return fmt.Errorf("instances %v, want %d", all, want)
				}
				return nil
			})
		}
		recorded(3)
		third := c.Member("n3")
		third.Stop()
		third.Config().Instances[0].Group = "side"
		third.Start()
		recorded(2)
	})
}
