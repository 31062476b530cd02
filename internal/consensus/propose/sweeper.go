// SPDX-License-Identifier: Apache-2.0

package propose

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// sweepEvery is how exactly deadlines are kept that nothing else keeps.
const sweepEvery = 25 * time.Millisecond

// keepSweeping calls sweep at intervals until ctx ends.
func keepSweeping(ctx context.Context, sweep func(now time.Time)) {
	for retry.Sleep(ctx, sweepEvery) == nil {
		sweep(time.Now())
	}
}
