// SPDX-License-Identifier: Apache-2.0

package holder_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/primary/holder/leaselog"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// endlessStream is a balanced request that never finishes.
type endlessStream struct {
	cordoned  atomic.Int64 // for how long
	withdrawn atomic.Bool
}

func (*endlessStream) Running() int                  { return 0 }
func (*endlessStream) Drained(context.Context) error { return nil }
func (*endlessStream) Cut()                          {}
func (*endlessStream) Fences() bool                  { return true }

func (s *endlessStream) Cordon(ctx context.Context) func() {
	began := time.Now()
	<-ctx.Done()
	s.cordoned.Add(int64(time.Since(began)))
	return func() {}
}

func (s *endlessStream) Withdraw(context.Context, time.Duration) func() {
	s.withdrawn.Store(true)
	return func() {}
}

func TestRolloutWaitsForBalancedRequests(t *testing.T) {
	older, newer := &pb.ModelRef{Name: "m", Digest: "sha256:a"}, &pb.ModelRef{Name: "m", Digest: "sha256:b"}
	order := func(l *leaselog.Log, model *pb.ModelRef) {
		l.SetRollout(&pb.Rollout{
			Group:    "g",
			Number:   1,
			Phase:    pb.RolloutPhase_ROLLOUT_PHASE_RUNNING,
			Target:   newer,
			Previous: older,
			Plan:     &pb.RolloutPlan{StepMs: 600_000, WholeMs: 7_200_000},
			Instances: []*pb.RolloutInstance{
				{NodeId: "n1", Desired: model, State: pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING},
			},
		})
	}
	for name, c := range map[string]struct {
		afterAMinute func(*leaselog.Log)
		cordoned     time.Duration
		withdrawn    bool
	}{
		"half of the step": {func(*leaselog.Log) {}, 5 * time.Minute, true},
		"aborted":          {func(l *leaselog.Log) { order(l, older) }, time.Minute, false},
		"primary lost": {
			func(l *leaselog.Log) { l.Change("g", func(g *pb.Group) { g.Holder = "" }) },
			time.Minute,
			true,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			l, stream := leaselog.NewLog(wait.Clock()), &endlessStream{}
			l.Change("g", func(g *pb.Group) { g.Holder = "n2" })
			order(l, newer)
			newStand(t, slow(), l, nil, func(cfg *holder.Config) { cfg.Requests = stream })
			wait.Elapse(time.Minute)
			c.afterAMinute(l)
			wait.Elapse(5 * time.Minute)
			got := time.Duration(stream.cordoned.Load()).
				Round(time.Second)
			if got != c.cordoned ||
				stream.withdrawn.Load() != c.withdrawn {
				t.Errorf(
					"%s: cordoned for %v, withdrawn %v, want %v and %v",
					name,
					got,
					stream.withdrawn.Load(),
					c.cordoned,
					c.withdrawn,
				)
			}
		})
	}
}
