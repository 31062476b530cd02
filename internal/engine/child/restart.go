// SPDX-License-Identifier: Apache-2.0

package child

import "context"

// KillAndRestart kills the server for a drill. The server is started again without a backoff, even
// with Config.Once, and its exit does not count toward a crash loop.
func (a *attached) KillAndRestart(ctx context.Context, reason string) error {
	return a.child.Kill(ctx, reason)
}
