// SPDX-License-Identifier: Apache-2.0

package instance

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/instance/preset"
	"github.com/hastate/hastate/instance/verdict"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// watching is one Watch of a server. Its loop owns the judge; looks, readings and canaries
// each have a goroutine, so that one that hangs delays nothing else.
type watching struct {
	*attached
	judge *verdict.Judge
	// models are those of the newest look.
	models []*pb.ModelRef
	// learnt brings what was seen to the loop. It is never closed; both sides look at ctx.
	learnt chan func(now time.Time)
	// canary: one is under way.
	canary bool
	wg     sync.WaitGroup
}

func (a *attached) Watch(ctx context.Context, report func(Status)) error {
	ctx, cancel := context.WithCancel(ctx)
	w := &watching{attached: a, judge: verdict.New(a.limits), learnt: make(chan func(time.Time))}
	defer a.activity.Store(nil)
	defer w.wg.Wait()
	defer cancel()
	w.wg.Go(func() { w.repeat(ctx, w.lookOnce) })
	w.wg.Go(func() { w.repeat(ctx, w.readOnce) })
	tick := time.NewTicker(a.cfg.Interval)
	defer tick.Stop()
	var last Status
	for {
		due := false
		select {
		case <-ctx.Done():
			return ctx.Err()
		case learn := <-w.learnt:
			now := time.Now()
			w.served(now) // before a canary that has failed is judged
			learn(now)
		case <-tick.C:
			w.judge.Pass(time.Now())
			due = true
		}
		probing := w.probing.Load() // first, so that a canary that is abandoned now is in one of the two counts
		w.judge.Abandoned(w.abandoned.Swap(0))
		activity := w.judge.Activity(int(probing))
		w.activity.Store(&activity)
		if err := w.unsupported.Swap(nil); err != nil {
			w.judge.CanaryUnsupported(*err)
		}
		if err := w.tested.Swap(nil); err != nil {
			w.judge.Tested(*err)
		}
		w.sendCanary(ctx)
		if st := w.status(); due || differs(st, last) {
			last = st
			report(st)
		}
	}
}

// served brings what a gate has seen to the judge.
func (w *watching) served(now time.Time) {
	if w.cfg.Work != nil {
		work := w.cfg.Work()
		w.judge.Served(now, work.Output, work.Busy)
	} else if w.cfg.Served != nil {
		parts, busy := w.cfg.Served()
		w.judge.Served(now, parts, busy)
	}
}

// differs reports whether a status says more than other counts.
func differs(a, b Status) bool {
	return a.State != b.State || a.Cause != b.Cause || a.Reason != b.Reason || a.Role != b.Role || a.Epoch != b.Epoch ||
		!slices.EqualFunc(a.Models, b.Models, func(x, y *pb.ModelRef) bool { return proto.Equal(x, y) })
}

// status is what to report.
func (w *watching) status() Status {
	v := w.judge.Verdict()
	st := Status{
		State:    v.State,
		Cause:    string(v.Cause),
		Reason:   text(v.Reason),
		InFlight: v.Evidence.Running,
		Queued:   v.Evidence.Queued,
		Steps:    v.Evidence.Steps,
		Still:    v.Evidence.Still,
		Silent:   v.Evidence.Silent,
		Coarse:   v.Evidence.Hidden,
	}
	if w.prepared(v.State) {
		st.State = pb.InstanceState_INSTANCE_STATE_READY
		st.Reason = ReasonOnDemand
	}
	if v.State != pb.InstanceState_INSTANCE_STATE_DOWN {
		st.Models = w.models
	}
	if len(st.Models) > 0 {
		st.Model = st.Models[0]
	}
	return w.explainSleep(w.guard.mark(st))
}

// repeat calls fn once an interval, or whenever it has returned if it takes longer.
func (w *watching) repeat(ctx context.Context, fn func(ctx context.Context)) {
	for {
		begun := time.Now()
		fn(ctx)
		if retry.Sleep(ctx, max(w.cfg.Interval-time.Since(begun), 0)) != nil {
			return
		}
	}
}

// learn brings what was seen to the loop.
func (w *watching) learn(ctx context.Context, fn func(now time.Time)) {
	select {
	case w.learnt <- fn:
	case <-ctx.Done():
	}
}

func (w *watching) lookOnce(ctx context.Context) {
	if !w.checks.TryRLock() { // the server is falling asleep or waking
		w.learn(ctx, func(now time.Time) {
			w.judge.Look(now, preset.Look{Reach: preset.Answered, State: pb.InstanceState_INSTANCE_STATE_WARM})
		})
		return
	}
	defer w.checks.RUnlock()
	slept := w.slept.Load()
	l := w.look(ctx)
	w.learn(ctx, func(now time.Time) {
		w.judge.Look(now, l)
		if l.Reach != preset.Silent {
			w.slept.CompareAndSwap(slept, false)
		}
		if l.Reach == preset.Answered && l.State != pb.InstanceState_INSTANCE_STATE_DRAINING { // which keeps its models
			w.models = modelsOf(l.Models)
		}
	})
}

// modelsOf bounds what a server shows.
func modelsOf(models []*pb.ModelRef) []*pb.ModelRef {
	var all []*pb.ModelRef
	for _, m := range models[:min(len(models), maxModels)] {
		all = append(all, modelOf(m))
	}
	return all
}

func (w *watching) readOnce(ctx context.Context) {
	asked := time.Now()
	call, cancel := context.WithTimeout(ctx, w.cfg.Timeout)
	defer cancel()
	p, err := w.server.Progress(call)
	w.learn(ctx, func(now time.Time) { w.judge.Progress(asked, now, p, err) })
}

// sendCanary sends one if the judge wants it and none is under way.
func (w *watching) sendCanary(ctx context.Context) {
	if w.canary || !w.judge.WantsCanary() || !w.checks.TryRLock() {
		return
	}
	if w.slept.Load() { // the judge may not have seen that yet
		w.checks.RUnlock()
		return
	}
	w.canary = true
	w.judge.CanarySent(time.Now())
	w.wg.Go(func() {
		call, cancel := context.WithTimeout(ctx, w.limits.Idle)
		defer cancel()
		err := preset.Nudge(call, w.server)
		w.checks.RUnlock()
		if err != nil && errors.Is(call.Err(), context.DeadlineExceeded) {
			err = fmt.Errorf("%w after %v: %w", context.DeadlineExceeded, w.limits.Idle, err)
		}
		w.learn(ctx, func(now time.Time) {
			w.canary = false
			w.judge.CanaryEnded(now, err)
		})
	})
}
