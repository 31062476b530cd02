// SPDX-License-Identifier: Apache-2.0

package gate

import "context"

// ReachesRemotePrimary reports whether the primary of the default group is on another node, and that
// node's gate responds.
func (g *Gate) ReachesRemotePrimary(ctx context.Context) bool {
	x := &exchange{}
	x.Group = g.cfg.Group
	t, f := g.chooseRegular(x)
	return f == nil && t.local == nil && g.gates.Check(ctx, t.node, dialTimeout) == nil
}
