// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"context"
	"io"
	"time"

	"golang.org/x/time/rate"

	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// busyRate limits an archive of a busy store, in bytes per second.
	busyRate = 80 << 20
	// busyBurst is how many bytes may go at once. It exceeds the writes of an archive.
	busyBurst = 1 << 20
	// busyTime is for how long a log entry makes the store count as busy. The renewals of a few leases
	// leave it idle for most of the time.
	busyTime = 20 * time.Millisecond
)

// yieldingWriter slows an archive down while clients write. At full speed, it would take half of their
// rate.
type yieldingWriter struct {
	ctx     context.Context
	to      io.Writer
	applied func() (index, term uint64)
	limit   *rate.Limiter
	// index is the latest result of applied, and changed when that was first seen.
	index   uint64
	changed time.Time
}

func newYieldingWriter(ctx context.Context, to io.Writer, applied func() (index, term uint64)) *yieldingWriter {
	index, _ := applied()
	return &yieldingWriter{
		ctx:     ctx,
		to:      to,
		applied: applied,
		limit:   rate.NewLimiter(busyRate, busyBurst),
		index:   index,
	}
}

// Write implements io.Writer.
func (w *yieldingWriter) Write(p []byte) (int, error) {
	now := time.Now()
	if index, _ := w.applied(); index != w.index {
		w.index = index
		w.changed = now
	}
	if isBusy := now.Sub(w.changed) < busyTime; isBusy {
		pause := w.limit.ReserveN(now, min(len(p), busyBurst)).DelayFrom(now)
		if retry.Sleep(w.ctx, pause) != nil {
			return 0, context.Cause(w.ctx)
		}
	}
	return w.to.Write(p)
}
