// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
)

// Check returns why a request for a group could not be forwarded now, or nil if the primary or a
// fallback would get it. An empty group is the gate's default one.
func (g *Gate) Check(ctx context.Context, group string) error {
	if g.ending.Load() {
		return errors.New("the gate is shutting down")
	}
	x := &exchange{}
	r, byModel := g.cfg.route("", "", "/")
	if x.Group = cmp.Or(group, g.cfg.Group); group == "" && byModel != nil {
		x.Group = r.Group
	}
	if p := g.pools[x.Group]; p != nil && p.reachable() {
		return nil
	}
	for _, r := range g.cfg.allRoutes() {
		if r.Group == x.Group && r.Fallback != nil {
			if _, usable := g.fallbackTarget(&r, nil, true, true); usable {
				return nil
			}
		}
	}
	t, f := g.chooseRegular(x)
	if f != nil {
		return f
	}
	if t.local != nil {
		return nil
	}
	if err := g.gates.Check(ctx, t.node, dialTimeout); err != nil {
		return fmt.Errorf("the gate of the primary %s is unreachable: %w", t.node, err)
	}
	return nil
}
