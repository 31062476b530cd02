// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/engine/tracker"
	"github.com/hastate/hastate/internal/testutil/signals"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// seen are the statuses that a watch has reported.
type seen struct {
	mu  sync.Mutex // guards all
	all []adapter.Status
}

func (s *seen) add(st adapter.Status) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = append(s.all, st)
}

func (s *seen) last() adapter.Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all[len(s.all)-1]
}

// until waits for a status after the first skip ones and returns how many there are up to it.
func (s *seen) until(t *testing.T, what string, skip int, ok func(adapter.Status) bool) int {
	t.Helper()
	found := 0
	wait.Until(t, patience, func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		i := slices.IndexFunc(s.all[skip:], ok)
		if i < 0 {
			return fmt.Errorf("no status is %s: %+v", what, s.all[skip:])
		}
		found = skip + i + 1
		return nil
	})
	return found
}

// attachTo watches a script that is attached through a health URL, which is always fine: another
// process may answer there.
func attachTo(t *testing.T, s *server) (adapter.Instance, *seen) {
	t.Helper()
	health := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(health.Close)
	return watch(t, s, adapter.Config{
		Kind:     adapter.KindHTTP,
		Target:   health.URL,
		Interval: 20 * time.Millisecond,
		Killable: true,
	})
}

// watch attaches a script and collects what is seen of it.
func watch(t *testing.T, s *server, cfg adapter.Config) (adapter.Instance, *seen) {
	t.Helper()
	in, err := s.Attach(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = in.Close() })
	return in, collect(t, in)
}

// collect watches until the test ends.
func collect(t *testing.T, in adapter.Instance) *seen {
	t.Helper()
	found := &seen{}
	ctx := t.Context()
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = in.Watch(ctx, found.add)
	}()
	t.Cleanup(func() { <-done })
	return found
}

func isReady(st adapter.Status) bool {
	return st.State == pb.InstanceState_INSTANCE_STATE_READY && !st.Gone
}
func isGone(st adapter.Status) bool { return st.Gone }

// The only way to demote an unmodified server without a hook is to end it: what was never promoted
// is left alone.
func TestAttach_Demote(t *testing.T) {
	t.Parallel()
	s := run(t, `trap "echo drained; exit 0" TERM; `+idle, nil)
	in, found := attachTo(t, s)
	ctx := within(t)
	s.phase(Running, 1)
	from := found.until(t, "ready", 0, isReady)
	if err := in.Demote(ctx, adapter.Demotion{Epoch: 4}); err != nil {
		t.Fatal(err)
	}
	if st, _ := s.State(); st.Life != 1 || st.Phase != Running {
		t.Fatalf("a server that was never promoted is %+v after Demote", st)
	}
	server := pid(t, s.dir, "server")
	for life, mode := range []pb.DemoteMode{pb.DemoteMode_DEMOTE_MODE_DRAIN, pb.DemoteMode_DEMOTE_MODE_ABORT} {
		epoch := uint64(5 + life)
		if _, err := in.Promote(ctx, adapter.Promotion{Epoch: epoch}); err != nil {
			t.Fatal(err)
		}
		from = found.until(t, "primary", from, func(st adapter.Status) bool {
			return st.Role == pb.Role_ROLE_PRIMARY && st.Epoch == epoch
		})
		if err := in.Demote(ctx, adapter.Demotion{Epoch: epoch, Mode: mode, Deadline: patience}); err != nil {
			t.Fatal(err)
		}
		if lives(server) {
			t.Errorf("%v has succeeded, and the server lives", mode)
		}
		from = found.until(t, "gone", from, isGone)
		from = found.until(t, "a ready standby", from, func(st adapter.Status) bool {
			return isReady(st) && st.Role == pb.Role_ROLE_STANDBY
		})
		s.phase(Running, uint64(life+2)) //nolint:gosec // it is 0 or 1
		server = pidAfter(t, s.dir, "server", server)
	}
	if got := strings.Count(s.out.String(), "drained"); got != 1 {
		t.Errorf("the server had time for its work %d times, want once: in DRAIN mode", got)
	}
}

// deaf is a server that does not answer yet.
type deaf struct {
	engine
	asked chan struct{}
}

func (d *deaf) Silence(context.Context) error {
	close(d.asked)
	return errors.New("nothing listens there")
}

// After a start the node demotes what the former one may have left, which is being ended: that
// nothing listens then is no failure.
func TestAttach_DemoteAfterAStart(t *testing.T) {
	t.Parallel()
	c, err := New(Config{
		Command:     []string{"sleep", "1000"},
		Mark:        t.TempDir(),
		StopTimeout: patience,
		Window:      time.Hour,
	})
	if err != nil {
		t.Fatal(err)
	}
	server := &deaf{asked: make(chan struct{})}
	in, err := c.Attach(adapter.Config{
		Kind:     "fake",
		Target:   "fake",
		Server:   server,
		Interval: 20 * time.Millisecond,
		Killable: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = in.Close() }()
	demoted, done := make(chan error, 1), make(chan error, 1)
	go func() { demoted <- in.Demote(within(t), adapter.Demotion{Epoch: 4}) }()
	<-server.asked
	ctx, cancel := context.WithCancel(t.Context())
	go func() { done <- c.Run(ctx) }()
	if err := <-demoted; err != nil {
		t.Error(err)
	}
	cancel()
	<-done
}

// The first start may have to wait for its GPU.
func TestAttach_DemoteBeforeTheFirstStart(t *testing.T) {
	in := &attached{child: &Child{state: State{Phase: Gone}}}
	if err := in.Demote(within(t), adapter.Demotion{Epoch: 4}); err != nil {
		t.Error(err)
	}
}

// A crash is reported at once, as the certain end that it is, although the port answers on.
func TestAttach_Crash(t *testing.T) {
	t.Parallel()
	s := run(t, idle, func(c *Config) { c.Crashes = 2 })
	_, found := attachTo(t, s)
	from := found.until(t, "ready", 0, isReady)
	first := pid(t, s.dir, "server")
	signals.Send(t, first, 9)
	from = found.until(t, "gone by signal 9", from, func(st adapter.Status) bool {
		return st.Gone && strings.Contains(st.Reason, "signal 9")
	})
	from = found.until(t, "ready again", from, isReady)
	signals.Send(t, pidAfter(t, s.dir, "server", first), 9)
	found.until(t, "failed", from, func(st adapter.Status) bool {
		return st.Gone && st.State == pb.InstanceState_INSTANCE_STATE_FAILED &&
			strings.Contains(st.Reason, "crash loop")
	})
}

// engine is a model server whose engine can fail while its process runs on.
type engine struct {
	preset.Server
	failed, silent atomic.Bool
	// closesPort makes a silent engine refuse connections.
	closesPort bool
	// looks counts those that were not answered.
	looks atomic.Int32
}

func (e *engine) Probe(context.Context) preset.Probe {
	if e.silent.Load() {
		e.looks.Add(1)
		if e.closesPort {
			return preset.Probe{Reach: preset.Refused, Reason: "connection refused"}
		}
		return preset.Probe{Reach: preset.Silent, Reason: "no answer"}
	}
	state := pb.InstanceState_INSTANCE_STATE_READY
	if e.failed.Load() {
		state = pb.InstanceState_INSTANCE_STATE_FAILED
	}
	return preset.Probe{Reach: preset.Answered, State: state, Reason: "so it is"}
}

func (e *engine) Progress(context.Context) (preset.Progress, error) {
	return preset.Progress{}, preset.ErrUnsupported
}
func (e *engine) Canary(context.Context) error  { return nil }
func (e *engine) Silence(context.Context) error { return nil }
func (e *engine) Close() error                  { return nil }

// A standby that hangs as a whole is down, and its process is there: nobody else would start it
// again.
func TestAttach_StandbyHangs(t *testing.T) {
	t.Parallel()
	expectStandbyRestart(t, &engine{})
}

func TestAttach_StandbyClosesItsPortWithoutExiting(t *testing.T) {
	t.Parallel()
	expectStandbyRestart(t, &engine{closesPort: true})
}

func expectStandbyRestart(t *testing.T, e *engine) {
	t.Helper()
	s := run(t, idle, func(c *Config) { c.Crashes = 2 })
	in, err := s.Attach(adapter.Config{
		Kind:     "fake",
		Target:   "fake",
		Server:   e,
		Interval: 20 * time.Millisecond,
		Killable: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = in.Close() })
	a, _ := in.(*attached)
	a.watchdog.Patience = 100 * time.Millisecond
	found := collect(t, in)
	from := found.until(t, "ready", 0, isReady)
	e.silent.Store(true)
	from = found.until(t, "ended", from, func(st adapter.Status) bool {
		return st.Gone && strings.Contains(st.Reason, "the model server was down for 100ms")
	})
	e.silent.Store(false)
	found.until(t, "ready again", from, isReady)
	if st, _ := s.State(); st.Life != 2 {
		t.Errorf("it has lived %d times", st.Life)
	}
}

// A server whose start hangs is started again; one that has been up is not taken for one that
// starts.
func TestAttach_StartHangs(t *testing.T) {
	t.Parallel()
	s, e := run(t, idle, func(c *Config) { c.StartTimeout, c.Crashes = 200*time.Millisecond, maxCrashes }), &engine{}
	e.silent.Store(true)
	_, found := watch(t, s, adapter.Config{
		Kind:     "fake",
		Target:   "fake",
		Server:   e,
		Interval: 20 * time.Millisecond,
		Killable: true,
	})
	from := found.until(t, "ended", 0, func(st adapter.Status) bool {
		return st.Gone && strings.Contains(st.Reason, "the model server was not ready within 200ms")
	})
	e.silent.Store(false)
	found.until(t, "ready", from, isReady)
	before, _ := s.State()
	e.silent.Store(true)
	begun := e.looks.Load()
	wait.Until(t, patience, func() error {
		if n := e.looks.Load() - begun; n < 20 { // over twice the time that a start may take
			return fmt.Errorf("%d looks went unanswered", n)
		}
		return nil
	})
	if after, _ := s.State(); after.Life != before.Life || after.Phase != Running {
		t.Errorf("it was up, does not answer, and is %+v after %+v", after, before)
	}
}

// Whoever asks how the cluster stands sees for how long a server has been starting.
func TestAttach_SaysHowLongItStarts(t *testing.T) {
	t.Parallel()
	s, e := run(t, idle, nil), &engine{}
	e.silent.Store(true)
	s.phase(Running, 1)
	in, found := watch(t, s, adapter.Config{
		Kind:     "fake",
		Target:   "fake",
		Server:   e,
		Interval: 20 * time.Millisecond,
		Killable: true,
	})
	from := found.until(t, "down", 0, func(st adapter.Status) bool {
		return !strings.Contains(st.Reason, "starting for")
	})
	a, _ := in.(*attached)
	a.start.mu.Lock()
	a.start.since = a.start.since.Add(-47 * time.Minute)
	a.start.mu.Unlock()
	from = found.until(t, "starting", from, func(st adapter.Status) bool {
		return strings.HasPrefix(st.Reason, "starting for 47 min: no response yet")
	})
	e.silent.Store(false)
	found.until(t, "ready", from, func(st adapter.Status) bool {
		return isReady(st) && !strings.Contains(st.Reason, "starting")
	})
}

// Requests wait for a server whose reason says that it is restarting.
func TestAttach_SaysThatItRestarts(t *testing.T) {
	t.Parallel()
	s := run(t, idle, nil)
	watched := &attached{child: s.Child}
	loading := adapter.Status{State: pb.InstanceState_INSTANCE_STATE_LOADING, Reason: "503"}
	want := func(state State, reason string) {
		t.Helper()
		watched.awaitStart(state, loading) // the start is timed from here
		if got := watched.awaitStart(state, loading).Reason; got != reason {
			t.Errorf("start %d: got %q, want %q", state.Life, got, reason)
		}
	}

	first := s.phase(Running, 1)
	want(first, "503")
	watched.awaitStart(first, adapter.Status{State: pb.InstanceState_INSTANCE_STATE_READY})

	s.crashed(first.Life, "it hangs")
	second := s.phase(Running, 2)
	want(second, "restarting: 503")
	watched.start.since = time.Now().Add(-2 * time.Minute)
	want(second, "restarting for 2 min: 503")
	watched.start.since = time.Now().Add(-maxRestart)
	want(second, "starting for 10 min: 503")

	s.crashed(second.Life, "it was not ready in time")
	want(s.phase(Running, 3), "503")
}

// One that has just been started is not READY because the one before was: with another model it
// would pass for the server of that.
func TestAttach_StartedAnew(t *testing.T) {
	t.Parallel()
	s, e := run(t, idle, nil), &engine{}
	_, found := watch(t, s, adapter.Config{
		Kind:      "fake",
		Target:    "fake",
		Server:    e,
		Interval:  20 * time.Millisecond,
		FailAfter: 1000,
		Killable:  true,
	})
	from := found.until(t, "ready", 0, isReady)
	e.silent.Store(true)
	signals.Send(t, pid(t, s.dir, "server"), 9)
	from = found.until(t, "gone", from, isGone)
	s.phase(Running, 2)
	begun := e.looks.Load()
	wait.Until(t, patience, func() error {
		if n := e.looks.Load() - begun; n < 5 {
			return fmt.Errorf("%d looks at the new one", n)
		}
		return nil
	})
	if st := found.last(); isReady(st) {
		t.Fatalf("it has never answered, and is %+v", st)
	}
	e.silent.Store(false)
	found.until(t, "ready again", from, isReady)
}

// lagging is an adapter that says what it has seen of the first life when the second has begun.
type lagging struct {
	adapter.Instance
	watches atomic.Int32
}

func (l *lagging) Watch(ctx context.Context, report func(adapter.Status)) error {
	if l.watches.Add(1) == 1 {
		ready := adapter.Status{State: pb.InstanceState_INSTANCE_STATE_READY}
		report(ready)
		defer report(ready)
	}
	<-ctx.Done()
	return ctx.Err()
}

// What comes late of the life before says nothing of the next one.
func TestAttach_LateReport(t *testing.T) {
	t.Parallel()
	s, adapter := run(t, idle, nil), &lagging{}
	s.phase(Running, 1)
	found := collect(t, &attached{Instance: adapter, child: s.Child, watchdog: tracker.NewWatchdog(0)})
	from := found.until(t, "ready", 0, isReady)
	signals.Send(t, pid(t, s.dir, "server"), 9)
	from = found.until(t, "gone", from, isGone)
	wait.Until(t, patience, func() error {
		if n := adapter.watches.Load(); n < 2 {
			return fmt.Errorf("%d lives are watched", n)
		}
		return nil
	})
	found.mu.Lock()
	defer found.mu.Unlock()
	if slices.ContainsFunc(found.all[from:], isReady) {
		t.Errorf("the second life was never seen, and is READY: %+v", found.all[from:])
	}
}

// A standby that has failed is started again, or there would be none when it is needed. A primary
// is left to its holder, and a server that has not worked yet to itself.
func TestAttach_StandbyFails(t *testing.T) {
	t.Parallel()
	s, e := run(t, idle, func(c *Config) { c.Crashes = 2 }), &engine{}
	in, found := watch(t, s, adapter.Config{
		Kind:     "fake",
		Target:   "fake",
		Server:   e,
		Interval: 20 * time.Millisecond,
		Killable: true,
	})
	hasFailed := func(st adapter.Status) bool { return st.State == pb.InstanceState_INSTANCE_STATE_FAILED && !st.Gone }
	from := found.until(t, "ready", 0, isReady)
	if _, err := in.Promote(within(t), adapter.Promotion{Epoch: 5}); err != nil {
		t.Fatal(err)
	}
	e.failed.Store(true)
	for range 3 {
		from = found.until(t, "failed", from, hasFailed)
	}
	if st, _ := s.State(); st.Life != 1 || st.Phase != Running {
		t.Fatalf("a primary that has failed is %+v before it is demoted", st)
	}
	if err := in.Demote(within(t), adapter.Demotion{Epoch: 5}); err != nil {
		t.Fatal(err)
	}
	from = found.until(t, "gone as a standby", from, func(st adapter.Status) bool {
		return st.Gone && strings.Contains(st.Reason, "the model server failed as a standby")
	})
	for range 3 {
		from = found.until(t, "failed again", from, hasFailed)
	}
	if st, _ := s.State(); st.Life != 2 || st.Phase != Running {
		t.Fatalf("a server that has not worked yet is %+v", st)
	}
	e.failed.Store(false)
	from = found.until(t, "ready again", from, isReady)
	e.failed.Store(true)
	found.until(t, "left alone", from, func(st adapter.Status) bool {
		return st.Gone && strings.Contains(st.Reason, "crash loop")
	})
}

func TestAttach_AClosedPortNamesTheHead(t *testing.T) {
	c, err := New(Config{Command: []string{"sh"}, Mark: t.TempDir(), Workers: []Worker{{NodeID: "worker"}}})
	if err != nil {
		t.Fatal(err)
	}
	refused := adapter.Status{State: pb.InstanceState_INSTANCE_STATE_DOWN, Gone: true, Reason: "connection refused"}
	if got := (&attached{child: c}).view(refused, State{Phase: Running}); got.Reason != "rank 0: connection refused" {
		t.Errorf("the reason is %q", got.Reason)
	}
}

// The restart can be quicker than the watch, which must still report why the server exited.
func TestAttach_SlowWatchGetsTheExitReason(t *testing.T) {
	t.Parallel()
	s := run(t, idle, func(c *Config) { c.Crashes = 2 })
	s.phase(Running, 1)
	in := &attached{Instance: &lagging{}, child: s.Child, watchdog: tracker.NewWatchdog(0)}
	paused, resume := context.WithCancel(t.Context())
	defer resume()
	found := &seen{}
	var watching sync.WaitGroup
	t.Cleanup(watching.Wait)
	watching.Go(func() {
		_ = in.Watch(t.Context(), func(st adapter.Status) {
			found.add(st)
			if isReady(st) {
				<-paused.Done()
			}
		})
	})

	from := found.until(t, "ready", 0, isReady)
	signals.Send(t, pid(t, s.dir, "server"), 9)
	s.phase(Running, 2)
	resume()

	found.until(t, "gone by signal 9", from, func(st adapter.Status) bool {
		return st.Gone && strings.Contains(st.Reason, "signal 9")
	})
}
