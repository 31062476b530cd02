// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"context"
	"errors"
	"time"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// The state file is rewritten if that frees one part in reclaimShare, and minReclaimBytes.
	reclaimShare    = 10
	minReclaimBytes = 1 << 20
	// reclaimRest is for how many times as long as a rewrite took the disk is left to others.
	reclaimRest = 3
)

// Reclaim gives back the space of deleted and overwritten sessions while the disk is low on space,
// until ctx ends or a rewrite fails. With ample space, the state file keeps it for new sessions.
//
// A snapshot is as large as the file. So it is also rewritten if helpsPeer says that another node
// needs it to shrink from one size to the other.
func (d *Dir) Reclaim(ctx context.Context, helpsPeer func(ctx context.Context, from, to int64) bool) error {
	// overhead is what the file has beside sessions, and a rewrite does not remove.
	var overhead int64
	var rest time.Duration
	for retry.Sleep(ctx, rest+clock.InAligned(SpaceInterval)) == nil {
		rest = 0
		space, found := d.Space.Latest()
		if !found {
			continue
		}
		before, err := d.State.Usage()
		if err != nil {
			continue // a restore has just replaced the file
		}
		overhead = min(overhead, before.File-before.Sessions)
		gain := before.File - before.Sessions - overhead
		isWorthIt := gain >= max(before.File/reclaimShare, minReclaimBytes)
		copyFits := before.Sessions+overhead <= space.maxCopy()
		if !isWorthIt || !copyFits {
			continue
		}
		if space.Level() == Ample && !helpsPeer(ctx, before.File, before.File-gain) {
			continue
		}

		begun := time.Now()
		err = d.State.Reclaim(ctx)
		rest = reclaimRest * time.Since(begun)
		if errors.Is(err, fsm.ErrWritesWaiting) || ctx.Err() != nil {
			continue
		}
		if err != nil {
			return err
		}
		after, err := d.State.Usage()
		if err != nil {
			continue
		}
		// Sessions that were deleted meanwhile are no overhead: they are for the next rewrite.
		overhead = max(0, after.File-max(before.Sessions, after.Sessions))
		d.log.Info("reclaimed disk space", "state_bytes_before", before.File, "state_bytes", after.File)
	}
	return nil
}
