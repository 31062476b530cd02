// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// wakeTimeout bounds the wait for a sleeping or cold standby. Its node gives up sooner.
const wakeTimeout = adapter.DefaultLoadTimeout + time.Minute

// wakeAllowance is how much longer an election in the group may take because it wakes a standby.
func (c *Coordinator) wakeAllowance(group string) time.Duration {
	if slices.ContainsFunc(c.cfg.State.Instances(group), func(in *pb.Instance) bool {
		return adapter.Suspended(in) != ""
	}) {
		return wakeTimeout
	}
	return 0
}

// noteReserved remembers a nominee that its nomination keeps awake.
func (c *Coordinator) noteReserved(group string, cand election.Candidate) {
	if cand.StandbyMode == "" {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.standing(group); !slices.Contains(s.reserved, cand.NodeID) {
		s.reserved = append(s.reserved, cand.NodeID)
	}
}

// withdraw lets the standbys that an order woke be suspended again, unless an election will need
// them. It is best effort, since a reservation also expires. It runs even if the order was
// canceled.
func (c *Coordinator) withdraw(ctx context.Context, group string) {
	c.mu.Lock()
	s := c.standing(group)
	nodes := s.reserved
	s.reserved = nil
	c.mu.Unlock()
	if len(nodes) == 0 {
		return
	}
	g, _ := c.cfg.State.Group(group)
	if g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING || c.decide(g, 0, election.WantNone).Left == 0 {
		return
	}
	var wg sync.WaitGroup
	for _, node := range nodes {
		wg.Go(func() {
			_ = within(context.WithoutCancel(ctx), c.lead(), func(ctx context.Context) error {
				_, err := c.cfg.Peers.Nominate(ctx, node, &peerpb.NominateRequest{Group: group, Withdraw: true})
				return err
			})
		})
	}
	wg.Wait()
}

// confirm asks the candidate of an operator's failover for its consent while g still has its
// holder. Without force a suspended standby is woken first, for as long as the holder keeps its
// lease.
func (c *Coordinator) confirm(ctx context.Context, g *pb.Group, cand election.Candidate, force bool) error {
	wake := cand.Suspended() && !force
	if wake {
		var stop func()
		ctx, stop = c.whileServed(ctx, g)
		defer stop()
	}
	_, err := c.nominate(ctx, g, cand, force, wake)
	return err
}

// whileServed returns a context that ends when the holder of g loses its lease or its epoch.
func (c *Coordinator) whileServed(ctx context.Context, g *pb.Group) (served context.Context, stop func()) {
	served, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		defer cancel()
		c.lapses(served, g) // or its epoch is over
	})
	return served, func() {
		cancel()
		watching.Wait()
	}
}
