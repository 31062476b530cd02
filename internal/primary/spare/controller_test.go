// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const loadTime = 20 * sec

// rig is a controller with an imitated server, in fake time. mu guards the fields after it.
type rig struct {
	adapter.Instance
	t          *testing.T
	controller *Controller
	stop       func()

	mu                            sync.Mutex
	view                          View
	holds, runs                   bool
	sleeps, startFails, wakeFails bool
	// readyAt is zero unless the server is awake or starting.
	readyAt time.Time
	code    condition.Code
	starts  int
	joins   int
}

func withRig(t *testing.T, test func(*rig)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := &rig{t: t, view: View{Current: true, Servers: []Server{{Node: "n"}}}}
		r.run(FirstMemory())
		defer func() { r.stop() }()
		test(r)
	})
}

func (r *rig) locked(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *rig) run(memory Memory) {
	controller := New(Config{
		NodeID: "s", Group: "g", Instance: r, Process: r, Logger: slog.New(slog.DiscardHandler),
		View: func() (view View) {
			r.locked(func() { view = r.view })
			return view
		},
		Join:  func() { r.locked(func() { r.joins++ }) },
		Drain: func(context.Context, func() bool) error { return nil },
	})
	controller.Restore(memory)
	ctx, cancel := context.WithCancel(r.t.Context())
	var running sync.WaitGroup
	running.Go(func() { controller.Run(ctx) })
	running.Go(func() { _ = controller.Watch(ctx, func(adapter.Status) {}) })
	r.controller = controller
	r.stop = func() {
		cancel()
		running.Wait()
	}
}

func (r *rig) reload() {
	r.stop()
	var memory Memory
	encoded, err := json.Marshal(r.controller.Memory())
	if err := errors.Join(err, json.Unmarshal(encoded, &memory)); err != nil {
		r.t.Fatal(err)
	}
	r.run(memory)
}

func (r *rig) GPUs() (string, []string) { return "0", []string{"0"} }

func (r *rig) Occupancy() (holds, runs bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.holds, r.runs
}

func (r *rig) Acquire(context.Context) error {
	r.locked(func() { r.holds = true })
	return nil
}

func (r *rig) Vacate(_ context.Context, maySleep bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.holds = false
	r.runs = r.runs && r.sleeps && maySleep
	r.readyAt = time.Time{}
	return nil
}

func (r *rig) Load(ctx context.Context, _ *pb.ModelRef) error {
	var fails bool
	r.locked(func() {
		fails = r.startFails || (r.runs && r.wakeFails)
		r.starts++
		r.runs = true
		r.readyAt = time.Now().Add(loadTime)
	})
	if err := retry.Sleep(ctx, loadTime/2); err != nil || !fails {
		return err
	}
	r.locked(func() { r.runs = false })
	return errors.New("out of memory")
}

func (r *rig) Watch(ctx context.Context, report func(adapter.Status)) error {
	for retry.Sleep(ctx, tick) == nil {
		status := adapter.Status{State: pb.InstanceState_INSTANCE_STATE_READY}
		r.locked(func() {
			status.Code = r.code
			if r.readyAt.IsZero() {
				status.State = pb.InstanceState_INSTANCE_STATE_WARM
			} else if time.Now().Before(r.readyAt) {
				status.State = pb.InstanceState_INSTANCE_STATE_LOADING
			}
		})
		report(status)
	}
	return ctx.Err()
}

func (r *rig) setServer(server Server) {
	server.Node = "n"
	r.locked(func() { r.view.Servers = []Server{server} })
}

// expect lets time pass, and checks the spare's state and the number of its starts so far.
func (r *rig) expect(after time.Duration, state string, starts int) *pb.Spare {
	r.t.Helper()
	_ = retry.Sleep(r.t.Context(), after)
	synctest.Wait() // a decision that is due now must not see half of the test's next change
	status := r.controller.Status()
	r.mu.Lock()
	defer r.mu.Unlock()
	if status.GetState() != state || r.starts != starts {
		r.t.Fatalf("after %d starts: %v; want %q after %d", r.starts, status, state, starts)
	}
	return status
}

func (r *rig) summon() error {
	return Reserver(func(_ context.Context, length time.Duration) (*pb.Spare, error) {
		return r.controller.Reserve(length), nil
	}).Summon(r.t.Context())
}

func TestController_RacesARestart(t *testing.T) {
	withRig(t, func(r *rig) {
		restarting := Server{Down: 2 * sec, Restarting: true, LastStart: loadTime}
		r.expect(time.Minute, StandingBy, 1)
		r.setServer(restarting)
		r.expect(sec, Starting, 2)
		r.setServer(Server{})
		r.expect(4*sec, StandingBy, 2)

		// The server fails again, so this start goes on although the restart wins.
		r.setServer(restarting)
		r.expect(sec, Starting, 3)
		r.setServer(Server{})
		r.expect(loadTime, Serving, 3)
		r.expect(settleTime, StandingBy, 3)
	})
}

func TestController_BacksOffUnlessItsGroupIsOut(t *testing.T) {
	withRig(t, func(r *rig) {
		r.expect(time.Minute, StandingBy, 1)
		r.locked(func() { r.startFails = true })
		r.controller.Try()
		r.expect(7*time.Minute, Failed, 7)

		// It does not take the GPU from a spare that works.
		r.locked(func() { r.view.Spares = []*pb.Spare{busySpare("h", "z", "0", load)} })
		r.setServer(Server{Down: time.Minute})
		r.expect(5*sec, Failed, 7)

		r.locked(func() { r.view.Spares = nil })
		r.expect(sec, Starting, 8)
		r.locked(func() { r.startFails = false })
		r.expect(loadTime/2+outageBackoff, Starting, 9)
		r.expect(loadTime, Serving, 9)
	})
}

func TestController_PromisesNoServerWhileStartsKeepFailing(t *testing.T) {
	withRig(t, func(r *rig) {
		promises := func(server Server, after time.Duration, want bool) {
			r.t.Helper()
			r.setServer(server)
			_ = retry.Sleep(r.t.Context(), after)
			if status := r.controller.Status(); Expects(status.GetState()) != want {
				r.t.Fatalf("requests should wait: %v, but the spare is %v", want, status)
			}
		}
		down := Server{Down: time.Minute}
		loading := Server{Down: time.Minute, Starting: true}
		r.expect(time.Minute, StandingBy, 1)
		r.locked(func() { r.startFails = true })
		promises(down, 55*sec, true)
		promises(down, 25*sec, false)

		// The server's own starts count until they keep failing too.
		for range hopelessStarts {
			promises(loading, 10*sec, true)
			promises(down, 10*sec, false)
		}
		promises(loading, sec, false)
		promises(Server{Down: time.Minute, Restarting: true}, sec, true)

		// The next outage begins anew, and the spare never stops trying.
		promises(Server{}, 5*sec, false)
		promises(down, 5*sec, true)
		promises(down, 2*time.Minute, false)
		r.locked(func() { r.startFails = false })
		promises(down, 2*loadTime, false)
		if status := r.controller.Status(); status.GetState() != Serving {
			r.t.Error(status)
		}
	})
}

func TestController_StaysColdAfterAFailedWakeUp(t *testing.T) {
	withRig(t, func(r *rig) {
		r.locked(func() { r.sleeps, r.wakeFails = true, true })
		status := r.expect(20*time.Minute, StandingBy, 3)
		if status.GetAsleep() || !strings.HasSuffix(status.GetReason(), "a wake-up failed: out of memory") {
			r.t.Error(status)
		}
		r.locked(func() { r.wakeFails = false })
		r.controller.Try()
		if status := r.expect(time.Minute, StandingBy, 5); !status.GetAsleep() {
			r.t.Error(status)
		}
	})
}

func TestController_ReloadChangesNothing(t *testing.T) {
	withRig(t, func(r *rig) {
		r.expect(loadTime/4, Untested, 1)
		r.reload()
		status := r.expect(loadTime, StandingBy, 1)
		if r.joins != 0 || fromMillis(status.GetLastStartMs()).Round(sec) != loadTime {
			r.t.Errorf("the trial joined %d times: %v", r.joins, status)
		}
		r.reload()
		r.expect(time.Minute, StandingBy, 1)

		r.controller.Reserve(SwitchoverStay)
		r.expect(time.Minute, Serving, 2)
		r.reload()
		r.expect(SwitchoverStay-time.Minute+5*sec, Serving, 2)
		r.reload()
		r.expect(settleTime-10*sec, Serving, 2)
		r.expect(10*sec, StandingBy, 2)

		r.stop()
		r.run(r.controller.Memory().ForChangedServer())
		r.expect(sec, Untested, 3)
	})
}

func TestSummon(t *testing.T) {
	withRig(t, func(r *rig) {
		refused := func(want string) {
			r.t.Helper()
			err := r.summon()
			if err == nil || !strings.Contains(err.Error(), want) || r.controller.Status().GetReserved() {
				r.t.Fatalf("%v, want %q and no reservation: %v", err, want, r.controller.Status())
			}
		}
		r.expect(time.Minute, StandingBy, 1)
		r.locked(func() { r.view.Spares = []*pb.Spare{busySpare("h", "z", "0", lostServer)} })
		refused("another group needs its GPU")
		r.locked(func() { r.view.Spares, r.startFails = nil, true })
		refused("out of memory")

		r.locked(func() { r.startFails = false })
		if err := r.summon(); err != nil {
			r.t.Fatal(err)
		}
		r.expect(0, Serving, 3)
		r.expect(ReserveTime+settleTime+sec, StandingBy, 3)
	})
}

func TestController_WrongServerCallsTheNextSpare(t *testing.T) {
	withRig(t, func(r *rig) {
		lost := Server{Down: time.Minute}
		r.setServer(lost)
		r.locked(func() { r.code = condition.WrongAnswers })
		view := View{Current: true, Servers: []Server{lost}, Spares: []*pb.Spare{r.expect(time.Minute, Serving, 1)}}
		if next := new(Policy).Decide(zero, idleSpare("g", "z", "1"), view, NoBackoff); next.Need != noServer {
			r.t.Errorf("the next spare: %+v", next)
		}
	})
}
