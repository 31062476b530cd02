// SPDX-License-Identifier: Apache-2.0

package coordinate_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/primary/holder/holdertest"
	"github.com/hastate/hastate/internal/status/condition"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// startTime is how long a suspended server takes to wake: several promote timeouts.
const startTime = 45 * time.Second

// suspendable is a server in standby mode sleep or cold.
type suspendable struct {
	*holdertest.Server
	mode adapter.Standby

	mu              sync.Mutex
	suspends, wakes int
	failure         error
}

func (s *suspendable) Suspend(context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.suspends++
	s.Set(s.suspended)
	return nil
}

func (s *suspendable) suspended(st *holder.Status) {
	st.State = pb.InstanceState_INSTANCE_STATE_WARM
	st.Code, st.Reason = condition.Asleep, adapter.ReasonAsleep
	st.Stopped = s.mode == adapter.StandbyCold
	if st.Stopped {
		st.Code, st.Reason = condition.Cold, adapter.ReasonCold
	}
}

func (s *suspendable) wake(ctx context.Context) error {
	s.mu.Lock()
	s.wakes++
	failure := s.failure
	s.mu.Unlock()
	if failure != nil {
		return failure
	}
	if s.mode == adapter.StandbyCold { // its port is closed while it starts
		s.Set(func(st *holder.Status) { st.State, st.Stopped = pb.InstanceState_INSTANCE_STATE_DOWN, false })
	}
	return retry.Sleep(ctx, startTime)
}

func (s *suspendable) expect(t *testing.T, when string, suspends, wakes int) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.suspends != suspends || s.wakes != wakes {
		t.Fatalf("%s: %d suspends and %d wake-ups, want %d and %d", when, s.suspends, s.wakes, suspends, wakes)
	}
}

// standbyCluster starts nodes a, b, ... in the given modes, without a leader. Cold servers begin
// stopped.
func standbyCluster(t *testing.T, modes ...adapter.Standby) (*cluster, []*suspendable) {
	t.Helper()
	cl := newCluster(t)
	var servers []*suspendable
	for i, mode := range modes {
		s := &suspendable{Server: holdertest.NewServer(), mode: mode}
		s.OnLoad(s.wake)
		if mode == adapter.StandbyCold {
			s.Set(s.suspended)
		}
		cl.edit = func(cfg *holder.Config) {
			cfg.Standby, cfg.Suspender, cfg.Profile.Renew = mode, s, 500*time.Millisecond
		}
		name := string(rune('a' + i))
		cl.start(name, s.Server)
		cl.reported(name)
		servers = append(servers, s)
	}
	return cl, servers
}

func TestStandby_FirstElectionStartsOneColdServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl, s := standbyCluster(t, adapter.StandbyCold, adapter.StandbyCold)
		cl.lead(1)
		wait.Elapse(startTime / 2)
		cl.stop()
		cl.lead(2) // the next leader waits for the same server
		wait.Elapse(startTime)
		cl.serves("a")
		s[0].expect(t, "the primary", 0, 1)
		s[1].expect(t, "the standby", 0, 0)
	})
}

func TestStandby_SleepsOnlyWhileAnotherServes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl, s := standbyCluster(t, adapter.StandbySleep, adapter.StandbySleep)
		wait.Elapse(10 * time.Second)
		s[1].expect(t, "before the first election", 0, 0)
		cl.lead(1)
		first := cl.serves("a")
		wait.Elapse(10 * time.Second)
		s[1].expect(t, "beside a primary", 1, 0)
		if cl.nodes["b"].h.Awake() {
			t.Error("a sleeping standby accepts requests")
		}

		cl.stop()
		cl.log.Cut("a", true)
		wait.Elapse(10 * time.Second)
		cl.log.Cut("a", false)
		cl.lead(2)
		wait.Elapse(10 * time.Second)
		if cl.serves("a").GetEpoch() == first.GetEpoch() {
			t.Fatal("the primary kept its lease without a quorum")
		}
		s[0].expect(t, "after a quorum loss", 0, 0)
	})
}

func TestStandby_FailoverOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl, s := standbyCluster(
			t, adapter.StandbyHot, adapter.StandbyCold, adapter.StandbySleep, adapter.StandbyHot,
		)
		cl.lead(1)
		for i, name := range []string{"a", "d", "c", "b"} {
			wait.Elapse(startTime + 5*time.Second)
			cl.serves(name)
			if i < 3 {
				s[1].expect(t, "the cold standby", 0, 0)
			}
			cl.server(name).Die()
		}
	})
}

func TestStandby_WakeFailureTriesTheNext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl, s := standbyCluster(t, adapter.StandbyHot, adapter.StandbyCold, adapter.StandbyCold)
		s[1].failure = errors.New("out of memory")
		cl.lead(1)
		cl.serves("a")
		s[0].Die()
		wait.Elapse(startTime)
		cl.serves("c")
		if got := cl.nodes["b"].h.Status().PromoteError; !strings.Contains(got, "out of memory") {
			t.Errorf("status shows %q, want the cause", got)
		}
	})
}

func TestStandby_PlannedMoveWakesItsTargetFirst(t *testing.T) {
	moves := map[string]func(context.Context, *cluster) (*pb.Transition, error){
		"switchover": func(ctx context.Context, cl *cluster) (*pb.Transition, error) {
			return cl.c.Switchover(ctx, &pb.SwitchoverRequest{Group: "g"})
		},
		"failover": func(ctx context.Context, cl *cluster) (*pb.Transition, error) {
			return cl.c.Failover(ctx, &pb.FailoverRequest{Group: "g"})
		},
	}
	for name, move := range moves {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cl, s := standbyCluster(t, adapter.StandbySleep, adapter.StandbyCold)
				cl.lead(1)
				cl.serves("a")
				done := make(chan error, 1)
				go func() {
					_, err := move(t.Context(), cl)
					done <- err
				}()
				wait.Elapse(startTime - time.Second)
				if _, ok := cl.nodes["a"].h.Primary(); !ok {
					t.Error("the primary stopped serving before its successor was ready")
				}
				if err := <-done; err != nil {
					t.Fatal(err)
				}
				wait.Elapse(5 * time.Second)
				cl.serves("b")
				s[0].expect(t, "the former primary", 1, 0)
				s[1].expect(t, "the new primary", 0, 1)
			})
		})
	}
}

func TestStandby_ForcedFailoverWaitsForAColdStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl, _ := standbyCluster(t, adapter.StandbyHot, adapter.StandbyCold)
		cl.lead(1)
		cl.serves("a")
		if got, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g", Force: true}); got.GetTo() != "b" {
			t.Fatalf("got %v, %v", got, err)
		}
	})
}

func TestStandby_CanceledSwitchoverSuspendsItsTarget(t *testing.T) {
	for _, mode := range []adapter.Standby{adapter.StandbySleep, adapter.StandbyCold} {
		t.Run(string(mode), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cl, s := standbyCluster(t, adapter.StandbyHot, mode)
				cl.lead(1)
				first := cl.serves("a")
				wait.Elapse(5 * time.Second)
				before := slices.Index([]adapter.Standby{adapter.StandbyCold, adapter.StandbySleep}, mode)
				ctx, cancel := context.WithTimeout(t.Context(), startTime-time.Second)
				defer cancel()
				if _, err := cl.c.Switchover(ctx, &pb.SwitchoverRequest{Group: "g"}); err == nil {
					t.Fatal("the switchover succeeded")
				}
				wait.Elapse(10 * time.Second) // less than a reservation lasts
				s[1].expect(t, "the target", before+1, 1)
				if cl.serves("a").GetEpoch() != first.GetEpoch() {
					t.Error("the primary lost its epoch")
				}
			})
		})
	}
}

func TestStandby_StaysAwakeDuringARollout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl, s := standbyCluster(t, adapter.StandbyHot, adapter.StandbySleep)
		cl.log.SetRollout(&pb.Rollout{
			Group:  "g",
			Number: 1,
			Phase:  pb.RolloutPhase_ROLLOUT_PHASE_RUNNING,
			Paused: true,
		})
		cl.lead(1)
		cl.serves("a")
		wait.Elapse(10 * time.Second)
		s[1].expect(t, "during the rollout", 0, 0)
		cl.log.SetRollout(&pb.Rollout{Group: "g", Number: 1})
		wait.Elapse(10 * time.Second)
		s[1].expect(t, "after the rollout", 1, 0)
	})
}

func TestStandby_WarmedIsPreferred(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t, "a", "b", "c", "d")
		cl.lead(1)
		cl.serves("a")
		warm := func(names ...string) {
			for _, name := range names {
				cl.nodes[name].h.NoteWarmed()
				wait.Elapse(time.Second)
			}
		}
		cl.server("c").Set(func(st *holder.Status) { st.InFlight = 1 }) // warming is load
		warm("b", "c")
		if got, err := cl.c.Switchover(t.Context(), &pb.SwitchoverRequest{Group: "g"}); got.GetTo() != "c" {
			t.Fatalf("the switchover gave %v, %v, want c", got, err)
		}
		warm("d", "b")
		for _, state := range []pb.InstanceState{
			pb.InstanceState_INSTANCE_STATE_DOWN, pb.InstanceState_INSTANCE_STATE_READY,
		} {
			cl.server("b").Set(set(state)) // a restart empties the cache
			cl.sees("b", state)
		}
		cl.server("c").Die()
		cl.serves("d")
	})
}
