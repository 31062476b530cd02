// SPDX-License-Identifier: Apache-2.0

package coordinate_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/primary/holder/holdertest"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A standby that has to load its model first is all that is found when the lease of a host that
// froze runs out, or while a hot one is out of reach for a moment. The group waits for that load
// only until somebody is there who can serve at once.
func TestElect_ReadyBeforeTheColdOne(t *testing.T) {
	t.Parallel()
	for _, back := range []string{"n1", "n2"} { // the former primary, a hot standby
		t.Run(back, func(t *testing.T) {
			t.Parallel()
			cl := newCluster(t, "n1", "n2", "n3")
			cl.log.Change("g", func(g *pb.Group) {
				g.Policy = &pb.GroupPolicy{PromoteTimeoutMs: uint32(time.Hour.Milliseconds())}
			})
			loads := make(chan struct{})
			begun := sync.OnceFunc(func() { close(loads) })
			cl.server("n3").OnLoad(func(ctx context.Context) error {
				begun()
				return holdertest.Hang(ctx)
			})
			cl.sees("n3", pb.InstanceState_INSTANCE_STATE_LIVE)
			cl.lead(1)
			before := cl.serves("n1")
			cl.isolate("n2", true)
			cl.isolate("n1", true)
			select {
			case <-loads:
			case <-time.After(patience):
				t.Fatal("the cold standby was not asked")
			}
			cl.isolate(back, false)
			wait.Until(t, patience, func() error {
				if g, _ := cl.log.Group("g"); g.GetEpoch() == before.GetEpoch() {
					return errors.New("nobody was granted the group")
				}
				return nil
			})
			cl.serves(back)
		})
	}
}

// A hot standby whose promotion has failed does not keep the group from the cold one, time and
// again.
func TestElect_TheColdOneAfterAFailure(t *testing.T) {
	t.Parallel()
	cl := newCluster(t, "n1", "n2")
	loads := make(chan struct{})
	cl.server("n1").On(func(context.Context) error { return errors.New("its hook is broken") }, nil, nil)
	cl.server("n2").OnLoad(func(ctx context.Context) error {
		select {
		case <-loads:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
	cl.sees("n2", pb.InstanceState_INSTANCE_STATE_LIVE)
	cl.lead(1)
	var asked uint32
	wait.Until(t, patience, func() error {
		s := cl.nodes["n1"].h.Status()
		switch {
		case s.UnwillingUntil == 0 || (clock.Boot{}).Now() < s.UnwillingUntil:
			return errors.New("n1 has not failed, or backs off")
		case asked == 0:
			asked = cl.canvasses.Load()
		}
		if cl.canvasses.Load() < asked+4 {
			return errors.New("the leader has not looked twice since")
		}
		return nil
	})
	close(loads)
	cl.serves("n2")
	if h := cl.log.History("g", 5); len(h) != 2 {
		t.Errorf("history %v", h)
	}
}
