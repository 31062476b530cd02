// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"cmp"
	"slices"

	"github.com/hastate/hastate/election"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// preferLastModel moves the candidates that are known to have another model than the last primary's
// to the end, and otherwise keeps the order. Clients ask for that model by name. A group that
// requires a version has decided already.
func (c *Coordinator) preferLastModel(g *pb.Group, ranked []election.Candidate) {
	if g.GetDesiredModel() != nil || c.cfg.LastModel == nil {
		return
	}
	names := map[string]string{}
	for _, in := range c.cfg.State.Instances(g.GetName()) {
		names[in.GetNodeId()] = in.GetModel().GetName()
	}
	last := cmp.Or(c.cfg.LastModel(g.GetName()), names[election.LastHolder(g)])
	differs := func(cand election.Candidate) int {
		if name := names[cand.NodeID]; last != "" && name != "" && name != last {
			return 2
		}
		// Other weights change what clients get, and cannot continue the last primary's streams.
		if c.cfg.WeightsDiffer != nil && c.cfg.WeightsDiffer(g.GetName(), cand.NodeID, election.LastHolder(g)) {
			return 1
		}
		return 0
	}
	slices.SortStableFunc(ranked, func(a, b election.Candidate) int { return differs(a) - differs(b) })
}
