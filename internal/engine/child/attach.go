// SPDX-License-Identifier: Apache-2.0

package child

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/engine/serverlog"
	"github.com/hastate/hastate/internal/engine/tracker"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// OnlyCheck keeps Attach from creating the locks of spare GPUs, which belong to the user who runs
// the server. Run must not follow.
func (c *Child) OnlyCheck() { c.gpus = nil }

// Attach opens the adapter of the server, and adds what only its parent knows: a server that has
// ended is certainly gone, one that was started after the last promotion serves under no epoch, and
// one that cannot be demoted can be ended. It fits node.InstanceConfig.Open.
func (c *Child) Attach(cfg adapter.Config) (adapter.Instance, error) {
	cfg.Work = c.withCPU(cfg.Work)
	in, err := adapter.Open(cfg)
	if err != nil {
		return nil, err
	}
	if err := c.gpus.open(); err != nil {
		return nil, errors.Join(err, in.Close())
	}
	a := &attached{
		Instance: in,
		child:    c,
		passive:  len(cfg.Hooks.Promote) == 0 && !kinds.Of(cfg.Kind).Generic,
		polled:   cfg.Kind != adapter.KindGRPC,
		watchdog: tracker.NewWatchdog(cfg.Stall.Prefill),
	}
	c.attached.Store(a)
	return a, nil
}

type attached struct {
	adapter.Instance
	child *Child
	// passive is set if a promotion tells the server nothing, so that only clients give it work.
	passive bool
	// polled is set unless the server reports its own status.
	polled bool
	// watchdog has observed nothing. Each life gets a copy.
	watchdog tracker.Watchdog

	loads atomic.Int32 // that are under way
	start start
	// lastModel is the model that the server had when it was last READY.
	lastModel atomic.Pointer[pb.ModelRef]
	// replaced is the version that ran before the last Load. A rollback to it skips the digest
	// check.
	replaced atomic.Pointer[pb.ModelRef]

	mu sync.Mutex // guards the promotions
	// promoting is how many orders are under way, promoted the newest life that one may have
	// reached.
	promoting int
	promoted  uint64
}

// ServerLog returns the log of the server's starts and exits, to which its node adds the removals.
func (a *attached) ServerLog() *serverlog.Log { return &a.child.history }

// KeepBaseline implements adapter.BaselineKeeper. It adds the server's command and model to the setup.
func (a *attached) KeepBaseline(path string, setup func() string) {
	keeper, ok := a.Instance.(adapter.BaselineKeeper)
	if !ok {
		return
	}
	keeper.KeepBaseline(path, func() string {
		s, _ := a.child.State()
		return fmt.Sprintf("%s %q %q %q", setup(), a.child.cfg.Command, s.Model.GetVersion(), s.Model.GetDigest())
	})
}

// Watch reports what the adapter sees while the server runs, and its end as soon as it is known.
// Each end is reported, however soon the next start comes. The adapter looks at each life anew: it
// forgives a few failed probes, and would take one that does not answer yet for the one before.
func (a *attached) Watch(ctx context.Context, report func(adapter.Status)) error {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()

	var mu sync.Mutex // guards all below, and one report at a time
	seen := adapter.Status{State: pb.InstanceState_INSTANCE_STATE_DOWN, Reason: "no response yet"}
	var life uint64 // the newest
	dog := a.watchdog
	stopChecks := func() {} // ends the current health checks
	tell := func() <-chan struct{} {
		s, changed := a.child.State()
		if s.Life != life && life != 0 {
			report(gone(seen, State{Phase: Gone, Reason: cmp.Or(s.lastExit, "the model server was restarted")}))
			seen = adapter.Status{
				State:  pb.InstanceState_INSTANCE_STATE_DOWN,
				Epoch:  seen.Epoch,
				Reason: "the model server was restarted",
			}
			dog = a.watchdog
			stopChecks()
		}
		if a.pausesChecks(s) {
			stopChecks()
		}
		life = s.Life
		now := a.awaitStart(s, a.view(seen, s))
		report(now)
		if now.State == pb.InstanceState_INSTANCE_STATE_READY {
			a.lastModel.Store(now.Model)
		}
		watched := tracker.Status{
			State: now.State, Role: now.Role, Cause: now.Cause, Reason: now.Reason, Silent: now.Silent,
		}
		if why := dog.Check(time.Now(), watched, a.loads.Load() > 0); why != "" {
			a.child.crashed(life, why)
		}
		return changed
	}
	watching.Go(func() {
		for {
			mu.Lock()
			changed := tell()
			mu.Unlock()
			if retry.SleepOrWake(ctx, min(a.watchdog.Patience, tracker.ExitTime)/4, changed) != nil {
				return
			}
		}
	})
	for {
		one, stop := context.WithCancel(ctx)
		mu.Lock()
		stopChecks = stop
		mu.Unlock()
		if s, changed := a.child.State(); a.pausesChecks(s) {
			stop()
			select {
			case <-changed:
				continue
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		err := a.Instance.Watch(one, func(s adapter.Status) {
			mu.Lock()
			defer mu.Unlock()
			if one.Err() == nil {
				seen = s
				tell()
			}
		})
		again := one.Err() != nil && ctx.Err() == nil
		stop()
		if !again {
			return err
		}
	}
}

// pausesChecks reports whether the server must get no health checks, because it was told to stop.
// llama-server then neither responds to an open request nor exits, and would keep its GPU until it is
// killed.
func (a *attached) pausesChecks(s State) bool { return a.polled && s.Phase == Ending && s.Ordered }

// view is what the adapter has seen in the light of how the process stands.
func (a *attached) view(seen adapter.Status, s State) adapter.Status {
	seen.Started = s.Model
	if s.Suspended && s.Phase == Gone {
		return a.coldStatus(seen, s)
	}
	switch s.Phase {
	case Gone, Failed:
		return gone(seen, s)
	case Unclear:
		seen.State = pb.InstanceState_INSTANCE_STATE_DOWN
		seen.Code = condition.None
		seen.Reason = cmp.Or(s.Reason, "killing model server processes left by a previous hanode")
		return seen
	case Ending:
		seen.State = pb.InstanceState_INSTANCE_STATE_DOWN
		seen.Code = condition.None
		if s.reloaded {
			seen.Code = condition.Restarting
		}
		seen.Reason = s.Reason
		if s.Ordered { // it may finish its work
			seen.State = pb.InstanceState_INSTANCE_STATE_DRAINING
		}
		if tracker.DoesNotExit(s.killedAt, time.Now()) {
			seen.State = pb.InstanceState_INSTANCE_STATE_DOWN
			seen.Code = condition.DoesNotExit
			seen.Reason = tracker.ReasonDoesNotExit
		}
	}
	if s.Model != nil && s.Phase == Running && seen.Model.GetDigest() == "" && hasModel(seen.State) {
		seen.Model = s.Model
	}
	if s.Phase == Running && seen.Reason != "" && !condition.Serves(seen.State, seen.Code) {
		seen.Reason = a.child.withSilentWorker(seen.Reason)
	}
	if seen.Gone && s.Phase == Running {
		seen.Cause = tracker.CauseRefused
		if a.child.isHead() { // this ends the server if no rank has exited yet
			seen.Reason = "rank 0: " + seen.Reason
		}
	}
	seen.Gone = false // another process may be slow to give the port back
	if a.untouched(s) {
		seen.Role = pb.Role_ROLE_STANDBY
	}
	return seen
}

// hasModel reports whether a server has its model in memory.
func hasModel(s pb.InstanceState) bool {
	return s == pb.InstanceState_INSTANCE_STATE_READY ||
		s == pb.InstanceState_INSTANCE_STATE_WARM ||
		s == pb.InstanceState_INSTANCE_STATE_DRAINING
}

// gone is the status of a server that does not run.
func gone(seen adapter.Status, s State) adapter.Status {
	state := pb.InstanceState_INSTANCE_STATE_DOWN
	code := condition.None
	if s.Phase == Failed {
		state = pb.InstanceState_INSTANCE_STATE_FAILED
		code = condition.CrashLoop
	}
	return adapter.Status{
		State:   state,
		Gone:    true,
		Role:    pb.Role_ROLE_STANDBY,
		Epoch:   seen.Epoch,
		Code:    code,
		Reason:  s.Reason,
		Started: s.Model,
	}
}

// untouched reports whether no order to become the primary can have reached what runs now.
func (a *attached) untouched(s State) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	startedSince := a.promoted < s.Life && !s.adopted
	awaitsStart := s.Phase == Gone && (s.Suspended || s.Life == 0)
	return s.Phase != Unclear && a.promoting == 0 && (startedSince || awaitsStart)
}

// Promote notes which lives the order may have reached: the server may be started again meanwhile.
func (a *attached) Promote(ctx context.Context, p adapter.Promotion) (*pb.ModelRef, error) {
	before := a.note(+1)
	served, err := a.Instance.Promote(ctx, p)
	if a.passive && errors.Is(err, context.DeadlineExceeded) {
		// No client has learned of it, so a demotion need not kill a server that is slow to start.
		a.undo(before)
	} else {
		a.note(-1)
	}
	if s, _ := a.child.State(); err == nil && s.Model != nil && served.GetDigest() == "" {
		served = s.Model
	}
	return served, err
}

// note counts a promotion, and returns the newest life that an earlier one may have reached.
func (a *attached) note(promoting int) (before uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	s, _ := a.child.State()
	a.promoting += promoting
	before = a.promoted
	a.promoted = s.Life
	return before
}

// undo ends a promotion that had no effect.
func (a *attached) undo(before uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.promoting--
	a.promoted = before
}

// ended reports whether nothing runs any more that may have been promoted. After a start of the
// node it waits until what the former one has left has been ended: until then nobody knows.
func (a *attached) ended(ctx context.Context) bool {
	for {
		s, changed := a.child.State()
		if s.Phase != Unclear {
			return a.untouched(s)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// Demote ends a server that has no other way to be demoted: at once, or with time for its work in
// DRAIN mode.
func (a *attached) Demote(ctx context.Context, d adapter.Demotion) error {
	if s, _ := a.child.State(); a.untouched(s) {
		return nil
	}
	err := a.Instance.Demote(ctx, d)
	if err == nil || a.ended(ctx) {
		return nil
	}
	if !errors.Is(err, preset.ErrUnsupported) {
		return err
	}
	grace := time.Duration(0)
	if d.Mode == pb.DemoteMode_DEMOTE_MODE_DRAIN {
		grace = d.Deadline
	}
	return a.child.End(ctx, grace, "it cannot abort requests after demotion")
}
