// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"context"
	"errors"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// maxAttempts is how many attempts in a row may fail while the cluster has a leader.
	maxAttempts   = 10
	retryInterval = time.Second
)

// Cluster is where the trail is replicated. Its functions set their own deadlines.
type Cluster struct {
	// Read returns when the local state has every committed entry.
	Read      func(context.Context) error
	Propose   func(context.Context, *pb.Command) (*pb.Result, error)
	HasLeader func() bool
}

// Store calls Run until ctx ends, the cluster refuses entries, or maxAttempts fail in a row.
// Attempts without a leader do not count: a lost quorum is a problem of its own in status.
func (r *Recorder) Store(ctx context.Context, c Cluster) error {
	failures, refused := 0, false
	propose := func(ctx context.Context, cmd *pb.Command) error {
		result, err := c.Propose(ctx, cmd)
		if err != nil {
			refused = errors.Is(err, hastate.ErrInvalid)
			return err
		}
		err = hastate.FromResult(result, "", 0)
		failures = 0
		refused = err != nil
		return err
	}
	for {
		err := r.Run(ctx, c.Read, propose)
		failures++
		if !c.HasLeader() {
			failures = 0
		}
		if err == nil || refused || failures >= maxAttempts || retry.Sleep(ctx, retryInterval) != nil {
			return err
		}
	}
}
