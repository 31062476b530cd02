// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"time"
)

// RestartWhenNeeded shortens the pause after a crash loop to the longest ordinary backoff, while
// needed reports that no other server does the work. It returns when ctx ends.
func (c *Child) RestartWhenNeeded(ctx context.Context, needed func() bool) {
	const poll = time.Second
	s, changed := c.State()
	wait := lastWait
	for {
		var due <-chan time.Time
		if s.Phase == Failed {
			due = time.After(wait)
		}
		select {
		case <-changed:
			s, changed = c.State()
			wait = lastWait
		case <-due:
			wait = poll
			if needed() {
				c.log.Warn("restarting the model server despite its crash loop, because its group has no primary")
				c.Again()
			}
		case <-ctx.Done():
			return
		}
	}
}
