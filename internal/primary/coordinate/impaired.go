// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/state/cause"
)

// impairedPause is the least time between two attempts to replace a group's impaired primary.
const impairedPause = 10 * time.Second

// ReplaceImpaired switches a group over if its primary confirms that it does not serve clients and
// a better standby exists. It does not block. The primary's node calls it while the fault lasts.
func (c *Coordinator) ReplaceImpaired(group string) {
	g, ok := c.cfg.State.Group(group)
	if r, _ := c.cfg.State.Rollout(group); !ok || rollout.Active(r) && !r.GetPaused() {
		return // a running rollout judges and moves the primary itself
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.standing(group)
	if s.busy != nil || s.order != nil || c.ctx == nil {
		return
	}
	if s.relieved != 0 && c.cfg.Clock.Now().Sub(s.relieved) < impairedPause {
		return
	}
	c.attempt(s, func(ctx context.Context) {
		primary, _ := c.canvassOne(ctx, group, g.GetHolder(), probe{})
		if primary.Impaired == "" {
			return
		}
		ch := choice{never: g.GetHolder()}
		ranked, _ := c.rank(g, c.canvassFor(ctx, g, ch), ch)
		if to := election.ReplaceImpaired(g, primary, ranked); to != "" {
			c.replaceSleeper(g, move{
				to:     to,
				reason: input.RecordText(cause.ImpairedPrefix + primary.Impaired),
				by:     c.cfg.NodeID,
			})
		}
	})
}
