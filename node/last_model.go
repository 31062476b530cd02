// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"sync"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// lastModels has the name of the model with which each group was last served. The record of a
// server that has crashed no longer says.
type lastModels struct{ names sync.Map }

// of returns "" if this node has not seen the group served.
func (m *lastModels) of(group string) string {
	name, _ := m.names.Load(group)
	text, _ := name.(string)
	return text
}

// watchLastModels keeps n.lastModels up to date until ctx ends.
func (n *Node) watchLastModels(ctx context.Context) error {
	for {
		changed := n.machine.ChangedIn("")
		for _, g := range n.machine.Groups() {
			in, _ := n.machine.Instance(g.GetName(), g.GetHolder())
			if g.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING && in.GetModel().GetName() != "" {
				n.lastModels.names.Store(g.GetName(), in.GetModel().GetName())
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}
