// SPDX-License-Identifier: Apache-2.0

package adapter_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/engine/tracker"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const warm = pb.InstanceState_INSTANCE_STATE_WARM

// engine is a preset.Server that does what a test wants.
type engine struct {
	mu sync.Mutex // guards all below
	// probe and progress are what it shows; blind makes Progress fail.
	probe    preset.Probe
	progress preset.Progress
	blind    error
	// hung are the calls that hang, by name, until their context ends.
	hung map[string]bool
	// canary, wake, load and silence are the errors of these calls.
	canary, wake, load, silence error
	// calls are the names of those calls, in order.
	calls  []string
	closed int
}

func newEngine() *engine {
	return &engine{
		probe: preset.Probe{
			Reach:  preset.Answered,
			State:  ready,
			Models: []*pb.ModelRef{{Name: "m", Digest: digestA}},
			Reason: "GET /health: 200",
		},
		hung: map[string]bool{},
	}
}

func (e *engine) set(change func(*engine)) {
	e.mu.Lock()
	defer e.mu.Unlock()
	change(e)
}

// called notes a call, and hangs if it is to.
func (e *engine) called(ctx context.Context, name string) error {
	e.mu.Lock()
	hung := e.hung[name]
	e.calls = append(e.calls, name)
	e.mu.Unlock()
	if hung {
		<-ctx.Done()
	}
	return ctx.Err()
}

func (e *engine) count(name string) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	n := 0
	for _, c := range e.calls {
		if c == name {
			n++
		}
	}
	return n
}

func (e *engine) Probe(ctx context.Context) preset.Probe {
	if err := e.called(ctx, "probe"); err != nil {
		return preset.Probe{Reach: preset.Silent, Reason: "no answer"}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.probe
}

func (e *engine) Progress(ctx context.Context) (preset.Progress, error) {
	if err := e.called(ctx, "progress"); err != nil {
		return preset.Progress{}, err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.progress, e.blind
}

// order is a call that changes the server if it succeeds.
func (e *engine) order(ctx context.Context, name string, err *error, change func()) error {
	if err := e.called(ctx, name); err != nil {
		return err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if *err == nil {
		change()
	}
	return *err
}

func (e *engine) Canary(ctx context.Context) error {
	return e.order(ctx, "canary", &e.canary, func() { e.progress.Steps++ })
}

func (e *engine) Load(ctx context.Context, m *pb.ModelRef) error {
	return e.order(ctx, "load "+m.GetName()+m.GetDigest(), &e.load, func() {
		e.probe.State, e.probe.Models = ready, []*pb.ModelRef{m}
	})
}

func (e *engine) Unload(context.Context, *pb.ModelRef) error { return preset.ErrUnsupported }
func (e *engine) Sleep(context.Context) error                { return preset.ErrUnsupported }

func (e *engine) Wake(ctx context.Context) error {
	return e.order(ctx, "wake", &e.wake, func() { e.probe.State = ready })
}

func (e *engine) Silence(ctx context.Context) error {
	return e.order(ctx, "silence", &e.silence, func() { e.progress.Running = 0 })
}

func (e *engine) Close() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.closed++
	return nil
}

// attach opens an instance over an engine; it stalls quickly.
func attach(t *testing.T, e *engine, change func(*adapter.Config)) adapter.Instance {
	t.Helper()
	cfg := adapter.Config{
		Kind:   "fake",
		Target: "fake:1",
		Server: e,
		Stall: adapter.Stall{
			Decode:  200 * time.Millisecond,
			Prefill: 400 * time.Millisecond,
			Idle:    100 * time.Millisecond,
		},
		Canary: adapter.Canary{Interval: 50 * time.Millisecond},
	}
	if change != nil {
		change(&cfg)
	}
	return open(t, cfg)
}

func isFailed(reason string) func(adapter.Status) bool {
	return func(st adapter.Status) bool {
		return st.State == pb.InstanceState_INSTANCE_STATE_FAILED && strings.Contains(st.Reason, reason)
	}
}

func TestPreset_Watch(t *testing.T) {
	t.Parallel()
	t.Run("an engine that hangs behind a healthy probe", func(t *testing.T) {
		e := newEngine()
		w := startWatch(t, attach(t, e, nil))
		w.until(t, "ready", isState(ready))
		e.set(func(e *engine) {
			e.progress, e.hung["canary"] = preset.Progress{Steps: 100, Completed: 1, Running: 3, Queued: 1}, true
		})
		w.until(t, "failed", isFailed("no progress for 400ms, longer than a prompt may take"))
		st, _ := w.last()
		if st.Cause != "prefill" ||
			st.Still < 400*time.Millisecond ||
			st.InFlight != 3 ||
			st.Queued != 1 ||
			st.Steps != 100 {
			t.Fatalf("%+v is no evidence", st)
		}
		e.set(func(e *engine) { e.progress.Steps++ })
		w.until(t, "ready again", isState(ready))
	})
	t.Run("an idle engine that hangs", func(t *testing.T) {
		e := newEngine()
		e.hung["canary"], e.progress.Completed = true, 1
		w := startWatch(t, attach(t, e, nil))
		w.until(t, "failed", isFailed("3 consecutive canaries failed"))
		e.set(func(e *engine) { e.hung["canary"] = false })
		w.until(t, "ready again", isState(ready))
	})
	t.Run("a first request that is slow", func(t *testing.T) {
		e := newEngine()
		e.hung["canary"] = true
		w := startWatch(t, attach(t, e, nil))
		w.until(t, "loading", isState(pb.InstanceState_INSTANCE_STATE_LOADING))
		e.set(func(e *engine) { e.hung["canary"] = false })
		w.until(t, "ready", isState(ready))
	})
	t.Run("a probe that hangs delays nothing else", func(t *testing.T) {
		e := newEngine()
		w := startWatch(t, attach(t, e, func(c *adapter.Config) { c.Timeout = time.Minute }))
		w.until(t, "ready", isState(ready))
		e.set(func(e *engine) {
			e.hung["probe"], e.hung["canary"] = true, true
			e.progress = preset.Progress{Steps: 100, Completed: 1, Running: 3}
		})
		w.until(t, "failed", isFailed("no progress"))
	})
	t.Run("no counters", func(t *testing.T) {
		e := newEngine()
		e.blind = fmt.Errorf("%w: start it with --metrics", preset.ErrUnsupported)
		w := startWatch(t, attach(t, e, nil))
		w.until(t, "ready, and why that says little", func(st adapter.Status) bool {
			return isState(ready)(st) &&
				strings.Contains(st.Reason, "hang detection is unavailable") &&
				strings.Contains(st.Reason, "--metrics")
		})
		e.set(func(e *engine) { e.canary = errors.New("500") })
		w = startWatch(t, attach(t, e, func(c *adapter.Config) { c.Canary.Blind = true }))
		w.until(t, "failed by canaries", isFailed("consecutive canaries failed"))
	})
	t.Run("canaries that a saturated server turns away", func(t *testing.T) {
		e := newEngine()
		e.canary = fmt.Errorf("%w: 429", preset.ErrBusy)
		w := startWatch(t, attach(t, e, nil))
		wait.Until(t, patience, func() error {
			if n := e.count("canary"); n < 3*tracker.Defaults.Canaries {
				return fmt.Errorf("%d canaries", n)
			}
			return nil
		})
		if st, _ := w.last(); st.State != ready {
			t.Fatalf("it is %+v", st)
		}
	})
	t.Run("a restart alone proves nothing", func(t *testing.T) {
		e := newEngine()
		e.canary = errors.New("500")
		healthy := e.probe
		w := startWatch(t, attach(t, e, nil))
		w.until(t, "failed", isFailed("consecutive canaries failed"))
		e.set(func(e *engine) { e.probe = preset.Probe{Reach: preset.Refused, Reason: "refused"} })
		w.until(t, "down", isRefusing)

		e.set(func(e *engine) {
			e.probe = healthy
			e.canary = preset.ErrBusy
		})
		w.until(t, "ready, but avoided", func(st adapter.Status) bool {
			return st.State == ready && st.Suspicion.Wrong != "" && strings.Contains(st.Reason, "a canary failed")
		})
		e.set(func(e *engine) { e.canary = nil })
		w.until(t, "healthy", func(st adapter.Status) bool { return st.State == ready && st.Reason == "" })
	})
	t.Run("refused", func(t *testing.T) {
		e := newEngine()
		w := startWatch(t, attach(t, e, nil))
		w.until(t, "ready", isState(ready))
		e.set(func(e *engine) { e.probe = preset.Probe{Reach: preset.Refused, Reason: "refused"} })
		w.until(t, "down, and nothing is claimed of the process", isRefusing)
	})
}

func TestPreset_Promote(t *testing.T) {
	loadable := func(e *engine) { e.probe.State, e.probe.Models = live, nil }
	for _, tc := range []struct {
		name  string
		setup func(*engine)
		asked *pb.ModelRef
		model string // the configured one
		// calls that are made but for probes, and what comes of it: a digest or an error.
		calls, digest string
		want          error
	}{
		{name: "ready", calls: "canary", digest: digestA},
		{name: "the asked model", asked: &pb.ModelRef{Digest: digestA}, calls: "canary", digest: digestA},
		{name: "asleep", setup: func(e *engine) { e.probe.State = warm }, calls: "wake canary", digest: digestA},
		{
			name:   "no model in memory",
			setup:  loadable,
			asked:  &pb.ModelRef{Name: "n", Digest: digestB},
			calls:  "load n" + digestB + " canary",
			digest: digestB,
		},
		{name: "no model in memory or asked for", setup: loadable, model: "c", calls: "load c canary"},
		{name: "no model known", setup: loadable, want: hastate.ErrPrecondition},
		{
			name:   "another model",
			asked:  &pb.ModelRef{Name: "n", Digest: digestB},
			calls:  "load n" + digestB + " canary",
			digest: digestB,
		},
		{
			name: "another model for good", asked: &pb.ModelRef{Name: "n", Digest: digestB}, calls: "load n" + digestB,
			setup: func(e *engine) { e.load = preset.ErrUnsupported }, want: hastate.ErrPrecondition,
		},
		{
			name:  "no digests shown",
			setup: func(e *engine) { e.probe.Models[0].Digest = "" },
			asked: &pb.ModelRef{Name: "m", Digest: digestB},
			calls: "canary",
		},
		{
			name:  "a canary that fails",
			setup: func(e *engine) { e.canary = errors.New("500") },
			calls: "canary",
			want:  hastate.ErrPrecondition,
		},
		{
			name:   "saturated",
			setup:  func(e *engine) { e.canary = fmt.Errorf("%w: 429", preset.ErrBusy) },
			calls:  "canary",
			digest: digestA,
		},
		{
			name:   "no canaries",
			setup:  func(e *engine) { e.canary = preset.ErrUnsupported },
			calls:  "canary",
			digest: digestA,
		},
		{
			name:  "refused",
			setup: func(e *engine) { e.probe = preset.Probe{Reach: preset.Refused} },
			want:  hastate.ErrPrecondition,
		},
		{
			name:  "failed",
			setup: func(e *engine) { e.probe.State = pb.InstanceState_INSTANCE_STATE_FAILED },
			want:  hastate.ErrPrecondition,
		},
		{
			name:  "API key missing or rejected",
			setup: func(e *engine) { e.probe = preset.Probe{Reach: preset.Silent, NeedsKey: true} },
			want:  hastate.ErrPrecondition,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			e := newEngine()
			if tc.setup != nil {
				tc.setup(e)
			}
			in := attach(t, e, func(c *adapter.Config) { c.Model = tc.model })
			served, err := in.Promote(within(t, patience), adapter.Promotion{Epoch: 5, Model: tc.asked})
			if tc.want != nil {
				wantIs(t, err, tc.want)
			} else if err != nil || served.GetDigest() != tc.digest {
				t.Fatalf("%v, %v, want digest %q", served, err, tc.digest)
			}
			var calls []string
			for _, c := range e.calls {
				if c != "probe" {
					calls = append(calls, c)
				}
			}
			if got := strings.Join(calls, " "); got != tc.calls {
				t.Fatalf("the calls were %q, want %q", got, tc.calls)
			}
		})
	}
	t.Run("still loading", func(t *testing.T) {
		e := newEngine()
		e.probe.State = loading
		in, done := attach(t, e, nil), make(chan error, 1)
		go func() {
			_, err := in.Promote(within(t, patience), adapter.Promotion{Epoch: 5})
			done <- err
		}()
		wait.Until(t, patience, func() error {
			if e.count("probe") < 2 {
				return errors.New("it is not waited for")
			}
			return nil
		})
		e.set(func(e *engine) { e.probe.State = ready })
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	})
	t.Run("never ready", func(t *testing.T) {
		e := newEngine()
		e.probe.State = loading
		_, err := attach(t, e, nil).Promote(within(t, 50*time.Millisecond), adapter.Promotion{Epoch: 5})
		wantIs(t, err, hastate.ErrOutcomeUnknown)
	})
}

func TestPreset_Demote(t *testing.T) {
	e := newEngine()
	in := attach(t, e, nil)
	ctx := within(t, patience)
	if _, err := in.Promote(ctx, adapter.Promotion{Epoch: 5}); err != nil {
		t.Fatal(err)
	}
	w := startWatch(t, in)
	w.until(t, "primary", func(st adapter.Status) bool { return st.Epoch == 5 && st.Role == pb.Role_ROLE_PRIMARY })
	wantFenced(t, in.Demote(ctx, adapter.Demotion{Epoch: 4}), 5)
	if e.count("silence") > 0 {
		t.Fatal("a stale order has ended the work")
	}
	e.set(func(e *engine) { e.silence = preset.ErrUnsupported })
	wantIs(t, in.Demote(ctx, adapter.Demotion{Epoch: 5}), hastate.ErrPrecondition)
	e.set(func(e *engine) { e.silence = nil })
	if err := in.Demote(ctx, adapter.Demotion{Epoch: 5}); err != nil {
		t.Fatal(err)
	}
	w.until(t, "standby", func(st adapter.Status) bool { return st.Epoch == 5 && st.Role == pb.Role_ROLE_STANDBY })
	_, err := in.Promote(ctx, adapter.Promotion{Epoch: 5})
	wantFenced(t, err, 5)

	// Work may finish while it drains, and is ended at the deadline.
	e.set(func(e *engine) { e.progress = preset.Progress{Steps: 3, Running: 2} })
	before, done := e.count("silence"), make(chan error, 1)
	go func() {
		done <- in.Demote(ctx, adapter.Demotion{Epoch: 6, Mode: pb.DemoteMode_DEMOTE_MODE_DRAIN, Deadline: patience})
	}()
	seen := e.count("progress")
	wait.Until(t, patience, func() error {
		if e.count("progress") < seen+5 {
			return errors.New("its work is not looked at")
		}
		return nil
	})
	if e.count("silence") > before {
		t.Fatal("the work was ended before it had finished")
	}
	e.set(func(e *engine) { e.progress.Running = 0 })
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	e.set(func(e *engine) { e.progress.Running = 1 })
	err = in.Demote(ctx, adapter.Demotion{
		Epoch:    7,
		Mode:     pb.DemoteMode_DEMOTE_MODE_DRAIN,
		Deadline: 20 * time.Millisecond,
	})
	if err != nil {
		t.Fatal(err)
	}

	// One that cannot be told to end its work has none when it has drained, if its engine answers.
	e.set(func(e *engine) { e.silence, e.progress.Running = preset.ErrUnsupported, 0 })
	drain := adapter.Demotion{Epoch: 8, Mode: pb.DemoteMode_DEMOTE_MODE_DRAIN, Deadline: patience}
	if err := in.Demote(ctx, drain); err != nil {
		t.Fatal(err)
	}
	e.set(func(e *engine) { e.canary = errors.New("it hangs") })
	wantIs(t, in.Demote(ctx, drain), preset.ErrUnsupported)
	// One that does not show its work has none if whoever brings it says so; else it gets all of
	// the time.
	e.set(func(e *engine) { e.canary, e.blind = nil, preset.ErrUnsupported })
	drain.Epoch, drain.Idle = 9, true
	if err := in.Demote(ctx, drain); err != nil {
		t.Fatal(err)
	}
	drain.Epoch, drain.Idle, drain.Deadline = 10, false, 20*time.Millisecond
	wantIs(t, in.Demote(ctx, drain), preset.ErrUnsupported)
	e.set(func(e *engine) { e.silence, e.blind = nil, nil })

	// A hook is all that is needed.
	mark := filepath.Join(t.TempDir(), "demoted")
	in = attach(t, e, func(c *adapter.Config) { c.Hooks.Demote = []string{"touch", mark} })
	before = e.count("silence")
	if err := in.Demote(ctx, adapter.Demotion{Epoch: 5}); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(mark); err != nil || e.count("silence") > before {
		t.Fatalf("the hook is not what has demoted it: %v", err)
	}
}

// idler is an engine without counters that says when it has no work.
type idler struct {
	*engine
	asked atomic.Int32
	// idle: from which question on.
	idle int32
}

func (i *idler) Idle(context.Context) (bool, error) { return i.asked.Add(1) >= i.idle, nil }

// TestPreset_DemoteIdler: a server without counters is waited for until it is idle, not until the
// deadline, and lives on.
func TestPreset_DemoteIdler(t *testing.T) {
	e := newEngine()
	e.blind, e.silence = preset.ErrUnsupported, preset.ErrUnsupported
	i := &idler{engine: e, idle: 5}
	in := attach(t, e, func(c *adapter.Config) { c.Server, c.Killable = i, true })
	err := in.Demote(within(t, patience), adapter.Demotion{
		Epoch:    8,
		Mode:     pb.DemoteMode_DEMOTE_MODE_DRAIN,
		Deadline: time.Hour,
	})
	if err != nil {
		t.Fatal(err)
	}
	if n := i.asked.Load(); n < i.idle {
		t.Errorf("it was demoted after %d questions", n)
	}
}

// A demotion ends a promotion that hangs, and its epoch for good.
func TestPreset_DemoteWhilePromoting(t *testing.T) {
	e := newEngine()
	e.hung["canary"] = true
	in, done := attach(t, e, nil), make(chan error, 1)
	go func() {
		_, err := in.Promote(within(t, patience), adapter.Promotion{Epoch: 5})
		done <- err
	}()
	wait.Until(t, patience, func() error {
		if e.count("canary") == 0 {
			return errors.New("no canary was sent")
		}
		return nil
	})
	if err := in.Demote(within(t, patience), adapter.Demotion{Epoch: 5}); err != nil {
		t.Fatal(err)
	}
	wantFenced(t, <-done, 5)
}
