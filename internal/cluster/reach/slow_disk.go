// SPDX-License-Identifier: Apache-2.0

package reach

import (
	"context"
	"log/slog"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// fasterBy is how many times faster a successor's disk must be, so that leadership stays put
	// when all disks are slow.
	fasterBy = 4
	// slowDiskRest is the least time between two transfers by one node.
	slowDiskRest = 10 * time.Second
)

// SlowDisk moves leadership away from a slow disk: every commit waits for the leader's write.
type SlowDisk struct {
	// Limit is the Latency of the log from which the disk counts as slow.
	Limit           time.Duration
	Latency         func() time.Duration
	Leading         func() bool
	PossibleLeaders func(context.Context) map[string]*pb.DescribeNodeResponse
	Transfer        func(ctx context.Context, to string) (string, error)
	Logger          *slog.Logger
}

// Run checks the disk until ctx ends.
func (s SlowDisk) Run(ctx context.Context) error {
	for retry.Sleep(ctx, clock.InAligned(reachInterval)) == nil {
		own := s.Latency()
		if own < s.Limit || !s.Leading() {
			continue
		}
		to := ""
		best := clock.Millis(own / fasterBy)
		for id, d := range s.PossibleLeaders(ctx) {
			if d.GetLogLatencyMs() < best {
				to = id
				best = d.GetLogLatencyMs()
			}
		}
		if to == "" {
			continue
		}
		s.Logger.Warn("the Raft log disk is slow: transferring leadership",
			"latency", own.Round(time.Millisecond),
			"to", to)
		if _, err := s.Transfer(ctx, to); err != nil {
			s.Logger.Info("leadership transfer failed", "to", to, "error", err)
		}
		_ = retry.Sleep(ctx, slowDiskRest) // the loop checks ctx
	}
	return nil
}
