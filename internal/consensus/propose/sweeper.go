// SPDX-License-Identifier: Apache-2.0

package propose

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/timeralign"
)

// keepSweeping calls sweep until ctx ends, at the instants when an idle node wakes anyway.
// A deadline that nothing else enforces is therefore up to timeralign.Step late.
func keepSweeping(ctx context.Context, sweep func(now time.Time)) {
	for retry.Sleep(ctx, timeralign.After(0, timeralign.Step)) == nil {
		sweep(time.Now())
	}
}
