// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"slices"
	"sync"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// ask asks a candidate for its consent, and returns who has consented to which nomination. That is
// another if the candidate has to be made ready first, and a better one is ready before that: one
// that was only out of reach for a moment, say.
func (c *Coordinator) ask(
	ctx context.Context,
	g *pb.Group,
	cand election.Candidate,
	ch choice,
) (string, uint64, error) {
	if cand.State == pb.InstanceState_INSTANCE_STATE_READY || ch.only != "" {
		number, err := c.nominate(ctx, g, cand, ch.force, cand.State != pb.InstanceState_INSTANCE_STATE_READY)
		return cand.NodeID, number, err
	}
	preparing, cancel := context.WithCancel(ctx)
	defer cancel()
	var (
		looking sync.WaitGroup
		better  string
		given   uint64
	)
	looking.Go(func() {
		if better, given = c.awaitBetter(preparing, g, cand, ch); better != "" {
			cancel() // a load that has begun goes on
		}
	})
	number, err := c.nominate(preparing, g, cand, ch.force, true)
	cancel()
	looking.Wait()
	if better != "" {
		return better, given, nil // a consent of cand is of no use to anybody: its nomination is in no grant
	}
	return cand.NodeID, number, err
}

// awaitBetter looks again and again, until ctx ends, for a candidate that is ready, comes before
// one that is not, and consents. Who has just been granted the group in vain has had its turn: it
// would keep the other from it.
func (c *Coordinator) awaitBetter(
	ctx context.Context,
	g *pb.Group,
	than election.Candidate,
	ch choice,
) (string, uint64) {
	out := append(election.NotServed(c.cfg.State.History(g.GetName(), 10)), than.NodeID)
	for tries := 0; retry.Sleep(ctx, retryAfter(tries)) == nil; tries++ {
		others := slices.DeleteFunc(c.canvassFor(ctx, g, ch), func(cand election.Candidate) bool {
			return slices.Contains(out, cand.NodeID)
		})
		ranked, _ := c.rank(g, append(others, than), ch)
		for _, cand := range election.ReadyBefore(ranked, than.NodeID) {
			if number, err := c.nominate(ctx, g, cand, ch.force, false); err == nil {
				return cand.NodeID, number
			}
		}
	}
	return "", 0
}
