// SPDX-License-Identifier: Apache-2.0

package propose

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
)

// keepSweeping calls sweep until ctx ends, at the instants when an idle node wakes anyway.
// A deadline that nothing else enforces is therefore up to clock.AlignStep late.
func keepSweeping(ctx context.Context, sweep func(now time.Time)) {
	for retry.Sleep(ctx, clock.AfterAligned(0, clock.AlignStep)) == nil {
		sweep(time.Now())
	}
}
