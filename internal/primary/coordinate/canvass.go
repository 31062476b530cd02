// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/eligibility"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// offSite returns the nodes whose instances are off-site in a group.
func (c *Coordinator) offSite(g *pb.Group) eligibility.OffSite {
	if c.cfg.OffSite == nil {
		return nil
	}
	return c.cfg.OffSite().In(g, c.cfg.State.Instances(g.GetName()))
}

// canvassFor returns the candidates for a choice. It asks an off-site node only if that one could
// be chosen, so a slow or dead link does not delay a move within the main site.
func (c *Coordinator) canvassFor(ctx context.Context, g *pb.Group, ch choice) []election.Candidate {
	var near, far []*pb.Instance
	offSite := c.offSite(g)
	for _, in := range c.cfg.State.Instances(g.GetName()) {
		if node := in.GetNodeId(); offSite.Has(node) && node != ch.only && node != ch.first {
			far = append(far, in)
		} else {
			near = append(near, in)
		}
	}
	candidates := c.canvass(ctx, near)
	if !g.GetPolicy().GetOffSiteFailover() {
		for _, in := range far { // rank refuses them, and tells the operator why
			candidates = append(candidates, eligibility.FromRecord(in, 0))
		}
		return candidates
	}
	ranked, _ := c.rank(g, candidates, ch)
	if ch.only != "" || len(ranked) > 0 && ranked[0].State == pb.InstanceState_INSTANCE_STATE_READY {
		return candidates
	}
	return append(candidates, c.canvass(ctx, far)...)
}

// orderPolls is how many polls the target of an operator's command may miss before the command is
// refused.
const orderPolls = 4

// canvassForOrder is canvassFor for an operator's command, which nobody repeats automatically. It
// polls again while no candidate fits and a node that could be chosen has not responded.
func (c *Coordinator) canvassForOrder(ctx context.Context, g *pb.Group, ch choice) []election.Candidate {
	for poll := 1; ; poll++ {
		candidates := c.canvassFor(ctx, g, ch)
		missed := slices.ContainsFunc(c.cfg.State.Instances(g.GetName()), func(in *pb.Instance) bool {
			node := in.GetNodeId()
			return node != ch.never && (ch.only == "" || node == ch.only) &&
				!slices.ContainsFunc(candidates, func(cand election.Candidate) bool { return cand.NodeID == node })
		})
		ranked, _ := c.rank(g, candidates, ch)
		if len(ranked) > 0 || !missed || poll == orderPolls || retry.Sleep(ctx, firstRetry) != nil {
			return candidates
		}
	}
}

// canvass asks the nodes of the instances how they stand. Those that do not answer in time are
// left out.
func (c *Coordinator) canvass(ctx context.Context, instances []*pb.Instance) []election.Candidate {
	var (
		wg  sync.WaitGroup
		mu  sync.Mutex // guards out
		out []election.Candidate
	)
	for _, i := range instances {
		group := i.GetGroup()
		node := i.GetNodeId()
		wg.Go(func() {
			if cand, ok := c.canvassOne(ctx, group, node, probe{}); ok {
				mu.Lock()
				defer mu.Unlock()
				out = append(out, cand)
			}
		})
	}
	wg.Wait()
	return out
}

// probe is how long the model server itself may take to say how it stands, and then for a small
// unit of work; 0: it is not asked.
type probe struct{ answer, canary time.Duration }

// canvassOne asks one node, and with a probe its model server.
func (c *Coordinator) canvassOne(ctx context.Context, group, node string, p probe) (election.Candidate, bool) {
	var r *peerpb.CanvassResponse
	call := c.call
	if p != (probe{}) {
		call = within // it may take its time: automatic failovers need the short calls
	}
	err := call(ctx, c.lead()+p.answer+p.canary, func(ctx context.Context) (err error) {
		r, err = c.cfg.Peers.Canvass(ctx, node, &peerpb.CanvassRequest{
			Group: group, ProbeMs: uint32(p.answer.Milliseconds()), CanaryMs: uint32(p.canary.Milliseconds()),
		})
		return err
	})
	if err != nil || !r.GetPresent() {
		return election.Candidate{}, false
	}
	ago := func(ms uint64) clock.Instant {
		return c.cfg.Clock.Now().Add(-time.Duration(ms) * time.Millisecond) //nolint:gosec // a duration
	}
	cand := eligibility.Candidate(node, r)
	cand.RunsSince = ago(r.GetRunningMs())
	if ms := r.GetAilingMs(); ms != 0 {
		cand.AilingSince = ago(ms)
	}
	return cand, true
}
