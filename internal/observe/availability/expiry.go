// SPDX-License-Identifier: Apache-2.0

package availability

import (
	"context"
	"time"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	checkInterval  = state.ExpiryCheckMillis * time.Millisecond
	proposeTimeout = 10 * time.Second
)

// ExpiryReporter records the leases that expire without a successor. The log would otherwise be
// as silent about a dead primary without a standby as about a lost quorum.
type ExpiryReporter struct {
	State *fsm.Machine
	// Expired reports whether the lease of a group has expired by this node's monotonic clock.
	Expired func(*pb.Group) bool
	Propose func(context.Context, *pb.Command) (*pb.Result, error)
}

// Run is the leader's task. It reports each expiry once per term, and retries at the next check.
func (r ExpiryReporter) Run(ctx context.Context) error {
	var reported map[string]uint64
	for retry.Sleep(ctx, clock.InAligned(checkInterval)) == nil {
		reported = r.check(ctx, reported)
	}
	return nil
}

// check takes and returns the last renewal of each group whose expiry is in the log.
func (r ExpiryReporter) check(ctx context.Context, before map[string]uint64) map[string]uint64 {
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	reported := map[string]uint64{}
	for _, g := range r.State.Groups() {
		if g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING || !r.Expired(g) {
			continue
		}
		if before[g.GetName()] != g.GetLastRenew() {
			expiry := &pb.ReportExpiry{Group: g.GetName(), IfLastRenew: g.GetLastRenew()}
			if _, err := r.Propose(ctx, &pb.Command{Op: &pb.Command_ReportExpiry{ReportExpiry: expiry}}); err != nil {
				continue
			}
		}
		reported[g.GetName()] = g.GetLastRenew()
	}
	return reported
}
