// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/engine/tracker"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// watching is one Watch of a server. Its loop owns the tracker; probes, readings and canaries
// each have a goroutine, so that one that hangs delays nothing else.
type watching struct {
	*attached
	*memory
	// models are those of the newest probe.
	models []*pb.ModelRef
	// learnt brings what was seen to the loop. It is never closed; both sides look at ctx.
	learnt chan func(now time.Time)
	// canary: one is under way.
	canary bool
	// sampling is set while a sample is in flight.
	sampling bool
	// output is the gate's latest count of output.
	output uint64
	// remembered is the baseline that was last put into unsaved, which only the loop sends to.
	remembered tracker.Baseline
	unsaved    chan BaselineRecord
	// wasReady is set if the latest probe found the server READY.
	wasReady atomic.Bool
	// quiet is set while nothing depends on the next probe: see isQuiet.
	quiet atomic.Bool
	// activeAt is when the server last had a request, or anything was wrong with it.
	activeAt time.Time
	wg       sync.WaitGroup
}

const (
	// quietIntervals is how many intervals apart the probes of a quiet server are. It is less than
	// tracker.MinReadings, so that no reading is stale.
	quietIntervals = 3
	// quietAfter is after how many intervals without a request a server is quiet.
	quietAfter = 10
)

// engineProber is a preset.Server that can send a canary to one of its engines.
type engineProber interface {
	CanaryAt(ctx context.Context, engine string) error
}

func (a *attached) Watch(ctx context.Context, report func(Status)) error {
	ctx, cancel := context.WithCancel(ctx)
	w := &watching{
		attached: a,
		memory:   a.takeMemory(),
		learnt:   make(chan func(time.Time)),
		unsaved:  make(chan BaselineRecord, 1),
		activeAt: time.Now(),
	}
	defer a.lastMemory.Store(w.memory)
	defer a.activity.Store(nil)
	defer w.wg.Wait()
	defer cancel()
	w.wg.Go(func() { w.repeat(ctx, w.probeOnce) })
	if !a.cfg.isOnlyProbed() {
		w.wg.Go(func() { w.repeat(ctx, w.readOnce) })
	}
	if a.baselinePath != "" {
		w.wg.Go(func() { w.saveBaselines(ctx) })
	}

	tick := time.NewTimer(clock.NextAligned(a.cfg.Interval))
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
			tick.Reset(clock.NextAligned(a.cfg.Interval))
			w.tracker.Pass(time.Now())
			w.served(time.Now()) // probes may hang, or be far apart
			due = true
		}
		w.shareWithPromotions()
		w.sendCanary(ctx)
		w.sendSample(ctx)
		w.sendReplay(ctx)
		w.rememberBaseline()
		w.quiet.Store(w.isQuiet(time.Now()))

		// The gate learns the server's capacity from its gauges, so it must see each new reading at once.
		st := w.status()
		hasNewStep := w.cfg.Work != nil && st.Steps != last.Steps
		if due || hasNewStep || differs(st, last) {
			w.logEjection(last, st)
			last = st
			report(st)
		}
	}
}

// logEjection logs when a READY server is ejected, and when it returns.
func (w *watching) logEjection(previous, current Status) {
	switch {
	case current.State != pb.InstanceState_INSTANCE_STATE_READY:
	case current.Code.Ejects() && !previous.Code.Ejects():
		w.cfg.Logger.Warn("the model server is ejected", "code", current.Code, "reason", current.Reason)
	case previous.Code.Ejects() && !current.Code.Ejects():
		w.cfg.Logger.Info("the model server is no longer ejected")
	}
}

// shareWithPromotions tells the tracker about the canaries of promotions, and those what it has seen.
func (w *watching) shareWithPromotions() {
	probing := w.probing.Load() // first, so that a canary that is abandoned now is in one of the two counts
	w.tracker.OtherCanaries(int(probing), int(w.abandoned.Swap(0)))
	if err := w.tested.Swap(nil); err != nil {
		w.tracker.Tested(*err)
	}
	if err := w.unsupported.Swap(nil); err != nil {
		w.tracker.CanaryUnsupported(*err)
	}
	w.activity.Store(new(w.tracker.Activity()))
}

// served brings what a gate has seen to the tracker.
func (w *watching) served(now time.Time) {
	if w.cfg.Work == nil {
		return
	}
	work := w.cfg.Work()
	if work.Requests > 0 || work.Output != w.output {
		w.activeAt = now
	}
	w.output = work.Output
	w.tracker.Work(now, work)
}

// isQuiet reports whether a healthy server has had no request for a while. That is known only if
// all clients use the gate. Their next request ends it within an interval.
func (w *watching) isQuiet(now time.Time) bool {
	if w.cfg.Work == nil || w.cfg.Fence != FenceGate || w.cfg.isOnlyProbed() {
		return false
	}
	if !w.tracker.Activity().Quiet || w.probing.Load() > 0 {
		w.activeAt = now
	}
	return now.Sub(w.activeAt) >= quietAfter*w.cfg.Interval
}

// differs reports whether a status says more than other counts.
func differs(a, b Status) bool {
	stallDiffers := (a.Suspicion.Stuck > 0) != (b.Suspicion.Stuck > 0)
	if stallDiffers || a.Suspicion.Doubtful != b.Suspicion.Doubtful {
		return true
	}
	return a.State != b.State || a.Cause != b.Cause || a.Code != b.Code || a.Reason != b.Reason ||
		a.Role != b.Role || a.Epoch != b.Epoch ||
		!slices.EqualFunc(a.Models, b.Models, func(x, y *pb.ModelRef) bool { return proto.Equal(x, y) })
}

// swapper is a preset.Server that swaps its models, so that none of them is its Status.Model.
type swapper interface {
	InMemory() ([]*pb.ModelRef, evidence.Memory)
}

// status is what to report.
func (w *watching) status() Status {
	v := w.tracker.Decision()
	st := Status{
		State:     v.State,
		Cause:     v.Cause,
		Code:      v.Code,
		Reason:    text(v.Reason),
		InFlight:  v.Numbers.Running,
		Queued:    v.Numbers.Queued,
		Steps:     v.Numbers.Steps,
		Still:     v.Numbers.Still,
		Silent:    v.Numbers.Silent,
		Coarse:    v.Numbers.Hidden,
		Suspicion: v.Suspicion,
	}
	st.Suspicion.Wrong = text(st.Suspicion.Wrong)
	if w.prepared(v.State) {
		st.State = pb.InstanceState_INSTANCE_STATE_READY
		st.Code = condition.OnDemand
		st.Reason = ReasonOnDemand
	}
	if v.State != pb.InstanceState_INSTANCE_STATE_DOWN {
		st.Models = w.models
	}
	if len(st.Models) > 0 {
		st.Model = st.Models[0]
	}
	if server, ok := w.server.(swapper); ok && v.State == pb.InstanceState_INSTANCE_STATE_READY {
		models, memory := server.InMemory()
		st.Models = modelsOf(models)
		st.Variants = memory.Variants
	}
	return w.explainSleep(w.guard.mark(st))
}

// repeat calls fn once an interval, or whenever it has returned if it takes longer. It skips some
// intervals while the server is quiet.
func (w *watching) repeat(ctx context.Context, fn func(ctx context.Context)) {
	for {
		due := time.Now().Add(clock.NextAligned(w.cfg.Interval))
		fn(ctx)
		if w.sleepUntil(ctx, due) != nil {
			return
		}
		for skipped := 1; skipped < quietIntervals && w.staysQuiet(); skipped++ {
			if retry.Sleep(ctx, clock.NextAligned(w.cfg.Interval)) != nil {
				return
			}
		}
	}
}

// sleepUntil waits for the next probe. A broken connection to a server that has just been ready ends
// that early, though not at once, because some servers close every connection.
func (w *watching) sleepUntil(ctx context.Context, due time.Time) error {
	const minPause = 100 * time.Millisecond
	if w.broken == nil || !w.wasReady.Load() {
		return retry.Sleep(ctx, time.Until(due))
	}
	if err := retry.Sleep(ctx, min(minPause, time.Until(due))); err != nil {
		return err
	}
	return retry.SleepOrWake(ctx, time.Until(due), w.broken)
}

// staysQuiet reports whether the server is quiet, and has got no request since the loop said so.
func (w *watching) staysQuiet() bool { return w.quiet.Load() && w.cfg.Work().Requests == 0 }

// learn brings what was seen to the loop.
func (w *watching) learn(ctx context.Context, fn func(now time.Time)) {
	select {
	case w.learnt <- fn:
	case <-ctx.Done():
	}
}

func (w *watching) probeOnce(ctx context.Context) {
	if !w.checks.TryRLock() { // the server is falling asleep or waking
		w.learn(ctx, func(now time.Time) {
			w.tracker.Probe(now, preset.Probe{Reach: preset.Answered, State: pb.InstanceState_INSTANCE_STATE_WARM})
		})
		return
	}
	defer w.checks.RUnlock()
	slept := w.slept.Load()
	l := w.probe(ctx)
	w.wasReady.Store(l.State == pb.InstanceState_INSTANCE_STATE_READY)
	w.learn(ctx, func(now time.Time) {
		w.tracker.Probe(now, l)
		if l.Reach != preset.Silent {
			w.slept.CompareAndSwap(slept, false)
		}
		if l.Reach == preset.Answered && l.State != pb.InstanceState_INSTANCE_STATE_DRAINING { // which keeps its models
			w.models = modelsOf(l.Models)
		}
		if l.State == pb.InstanceState_INSTANCE_STATE_READY {
			w.followModel()
			if server, ok := w.server.(swapper); ok {
				_, memory := server.InMemory()
				w.tracker.Swaps(memory)
			}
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
	call, cancel := context.WithTimeout(ctx, w.cfg.Timeout)
	defer cancel()
	p, err := w.server.Progress(call)
	if w.cfg.isPlain() {
		err = preset.ErrUnsupported // without advice, because no setting would give it counters
	}
	w.learn(ctx, func(now time.Time) { w.tracker.Counters(now, p, err) })
}

// lockForCanary read-locks checks, unless the server is asleep or on its way there.
func (w *watching) lockForCanary() bool {
	if !w.checks.TryRLock() {
		return false
	}
	if w.slept.Load() { // the tracker may not have seen that yet
		w.checks.RUnlock()
		return false
	}
	return true
}

// runCanary sends a canary to one engine of the server, or to any if that is "".
func (w *watching) runCanary(ctx context.Context, engine string) error {
	if server, ok := w.canarySender().(engineProber); ok && engine != "" {
		return server.CanaryAt(ctx, engine)
	}
	return preset.Nudge(ctx, w.canarySender())
}

// sendCanary sends one if the tracker wants it and none is running.
func (w *watching) sendCanary(ctx context.Context) {
	if w.canary || !w.tracker.WantsCanary() || !w.lockForCanary() {
		return
	}
	w.canary = true
	stuckEngine := w.tracker.CanarySent(time.Now())
	w.wg.Go(func() {
		call, cancel := context.WithTimeout(ctx, w.limits.Idle)
		defer cancel()
		began := time.Now()
		err := w.runCanary(call, stuckEngine)
		w.checks.RUnlock()
		if err == nil {
			w.canaryTook.Store(int64(time.Since(began)))
		} else {
			w.canaryTook.Store(0)
		}
		if err != nil && errors.Is(call.Err(), context.DeadlineExceeded) {
			err = fmt.Errorf("%w after %v: %w", context.DeadlineExceeded, w.limits.Idle, err)
		}
		w.learn(ctx, func(now time.Time) {
			w.canary = false
			w.tracker.CanaryEnded(now, err)
		})
	})
}
