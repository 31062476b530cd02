// SPDX-License-Identifier: Apache-2.0

package retry

import (
	"context"
	"time"
)

// DefaultTimeout gives ctx a timeout of d, unless it has a deadline already.
func DefaultTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, d)
}
