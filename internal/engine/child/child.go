// SPDX-License-Identifier: Apache-2.0

package child

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/engine/serverlog"
	"github.com/hastate/hastate/internal/security/confine"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Defaults and bounds of Config.
const (
	DefaultCrashes     = 5
	DefaultWindow      = 10 * time.Minute
	DefaultStopTimeout = 10 * time.Second

	maxCrashes = 1000
	maxTime    = 24 * time.Hour
)

// Config says what is run and how. Zero values of Crashes, Window and StopTimeout stand for their
// defaults.
type Config struct {
	// Command and its arguments. It must run the server in the foreground, or be docker run or
	// podman run. Placeholders in it stand for the model that it is started with: Model until Use
	// says another.
	Command []string
	Model   *pb.ModelRef
	// Mark tells this server's processes from all others on the machine: the node's data folder,
	// for example. It is the same after a restart of the node.
	Mark string
	// Once: when the server ends by itself it is not started again, and Run returns.
	Once bool
	// Cold makes the server a cold standby: it is not started until its instance is told to load.
	Cold bool
	// SpareGPUs makes it a spare: it starts or wakes only while it has the locks of these GPUs, and
	// is not started again after a crash. Unless it is Cold, it gives them up by sleeping.
	SpareGPUs []string
	// Workers make it the head of a server across hosts. They start, fail and stop with it.
	Workers []Worker
	// Head makes it one of those workers.
	Head Head
	// RankHosts are this host and others of its cluster. A rank's network interface is the one that
	// leads to the first of them.
	RankHosts []string
	// Daemon is the value of daemonVariable in the server's weights daemon, or empty if it has none.
	Daemon string
	// HidesSleep is set if a new adapter could not tell that the server is asleep.
	HidesSleep bool
	// Crashes within Window are a crash loop: then each start gets the longest delay.
	Crashes int
	Window  time.Duration
	// StopTimeout is how long the server may take to end after SIGTERM.
	StopTimeout time.Duration
	// StartTimeout is how long it may take to get ready: then it is ended, which counts as a crash.
	// 0: there is no limit. Who attaches the server looks after it.
	StartTimeout time.Duration
	// Withheld are the names of this process's variables that the server does not get.
	Withheld []string
	// Confinement says which files the server may open. If it is nil, the server is not confined.
	Confinement *confine.Policy
	// Briefing is empty unless the server is of kind grpc.
	Briefing Briefing
	// Check tells whether the server could start again. It may be nil. The caller runs it.
	Check *StartCheck
	// Output gets what the server prints; nil: nobody does. It must not wait for a reader.
	Output io.Writer
	// Logger may be nil.
	Logger *slog.Logger
}

// Phase is where the server stands.
type Phase int

const (
	// Unclear: it is not known yet whether a former node has left a server running.
	Unclear Phase = iota
	// Gone: nothing of the server runs.
	Gone
	// Running: the process that was started runs.
	Running
	// Ending: the server was told to end, or has ended and something that it started has not.
	Ending
	// Failed: nothing runs, and nothing is started for a while: it was a crash loop.
	Failed
)

// State is how the server stands.
type State struct {
	Phase Phase
	// Life counts the starts.
	Life uint64
	// Model is what this life was started with; nil if the command names none.
	Model *pb.ModelRef
	// Ordered: this life ends, or ended, because it was told to.
	Ordered bool
	// Suspended marks a cold standby that is stopped, or stopping, until it is needed.
	Suspended bool
	// Reason is for people: why it does not run.
	Reason string
	// Next is how Reason ends, if that is about the next start: of no interest later.
	Next string
	// adopted is set if a previous process started this life, and may have promoted it.
	adopted bool
	// reloaded is set while this life ends because a reload has changed how it must be started.
	reloaded bool
	// killedAt is when this life was to be killed, or zero.
	killedAt time.Time
	// killedFailing is set if this life was killed after it had failed. Its history calls that a crash.
	killedFailing bool
	// condemned is set if the node has ended this life as a crash.
	condemned bool
	// lastExit is why the previous process exited, for a watcher that has missed the phase Gone.
	lastExit string
}

// EndedError is a server that has ended by itself and is not started again.
type EndedError struct {
	// Code is its exit code; as in a shell 128 + n if signal n ended it, and 127 if it could not be
	// started.
	Code   int
	Reason string
}

func (e *EndedError) Error() string { return "the model server exited: " + e.Reason }

// Child is a model server. Its methods may be called by many goroutines; Run must be called once.
type Child struct {
	cfg  Config
	path string
	log  *slog.Logger
	// container is set if the command starts one.
	container *container.Run
	// again has a token when the next start must not wait.
	again chan struct{}
	// spareState is what a reload carries for a spare, or nil.
	spareState atomic.Pointer[SpareState]
	// gpus is nil unless the server is a spare.
	gpus *gpuLocks
	// tail has the end of the current life's output.
	tail tail
	// history has the starts and exits of all lives.
	history serverlog.Log
	// failing is set while the health checks find a server down or failed that has been up.
	failing atomic.Bool
	// attached is the result of Attach, or nil.
	attached atomic.Pointer[attached]

	mu    sync.Mutex // guards all below
	state State
	// news is closed, and replaced, when state changes.
	news chan struct{}
	// now is what runs, nil if nothing does.
	now *life
	// model is what the next start is with. fresh: no life was started with it yet since it was
	// chosen.
	model *pb.ModelRef
	fresh bool
	// leaving: there is no next start.
	leaving bool
	// spent is the processor time of all former lives.
	spent time.Duration
	// shown is the processor time that was last reported. It does not go back when a process ends
	// that is not waited for.
	shown time.Duration
	// upLife is the last life that came up.
	upLife  uint64
	startup Startup
	// endTurn lets other servers start on the same GPUs. It may be called again.
	endTurn func()
	// flagDropped is set once the server has rejected a retired flag.
	flagDropped bool
	// began is when the current life began.
	began time.Time
	// downSince is when the server was last up, or zero while it is.
	downSince time.Time
	// lastStart is how long the last successful start took. startFailed is set if one has failed
	// since.
	lastStart   time.Duration
	startFailed bool
	// weightsAreSuspect is set while the server's answers are wrong, until dropSuspectWeights.
	weightsAreSuspect bool
	// head and worker are for the ranks of a server across hosts.
	head   headState
	worker workerState
}

// New checks the configuration; it starts nothing. The error matches hastate.ErrInvalid.
func New(cfg Config) (*Child, error) {
	cfg.Crashes = cmp.Or(cfg.Crashes, DefaultCrashes)
	cfg.Window = cmp.Or(cfg.Window, DefaultWindow)
	cfg.StopTimeout = cmp.Or(cfg.StopTimeout, DefaultStopTimeout)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	switch {
	case len(cfg.Command) == 0 || cfg.Mark == "":
		return nil, fmt.Errorf("%w: a model server needs a command and a mark", hastate.ErrInvalid)
	case cfg.Crashes < 1 || cfg.Crashes > maxCrashes:
		return nil, fmt.Errorf("%w: crash limit %d must be between 1 and %d",
			hastate.ErrInvalid, cfg.Crashes, maxCrashes)
	case cfg.Window < time.Second || cfg.Window > maxTime:
		return nil, fmt.Errorf("%w: crash window %v must be between 1s and %v", hastate.ErrInvalid, cfg.Window, maxTime)
	case cfg.StopTimeout < time.Millisecond || cfg.StopTimeout > maxTime:
		return nil, fmt.Errorf("%w: stop timeout %v must be between 1ms and %v",
			hastate.ErrInvalid, cfg.StopTimeout, maxTime)
	case cfg.StartTimeout != 0 && (cfg.StartTimeout < time.Millisecond || cfg.StartTimeout > maxTime):
		return nil, fmt.Errorf("%w: start timeout %v must be between 1ms and %v, or 0 for none",
			hastate.ErrInvalid, cfg.StartTimeout, maxTime)
	}
	for i, gpu := range cfg.SpareGPUs {
		if !gpuName.MatchString(gpu) || slices.Contains(cfg.SpareGPUs[:i], gpu) {
			return nil, fmt.Errorf("%w: spare GPU %q is not a GPU's number or UUID, or is listed twice",
				hastate.ErrInvalid, gpu)
		}
	}
	if !TakesModel(cfg.Command) {
		cfg.Model = nil
	}
	if err := cfg.checkModel(cfg.Model); err != nil && cfg.Head.NodeID == "" {
		return nil, fmt.Errorf("%w: %w", hastate.ErrInvalid, err)
	}
	run, err := container.Parse(cfg.Command)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", hastate.ErrInvalid, err)
	}
	mayEndAll := syscall.Kill(1, 0) == nil // the first process is root's, mostly
	if err := refuseOtherUser(cfg.Command, mayEndAll); err != nil {
		return nil, err
	}
	path, err := exec.LookPath(cfg.Command[0])
	if err != nil {
		return nil, fmt.Errorf("%w: model server: %w: check that the binary exists and is executable",
			hastate.ErrInvalid, err)
	}
	c := &Child{
		cfg:       cfg,
		path:      path,
		container: run,
		model:     cfg.Model,
		log:       cfg.Logger,
		again:     make(chan struct{}, 1),
		news:      make(chan struct{}),
		endTurn:   func() {},
	}
	c.downSince = time.Now()
	c.head.links = newLinks(cfg.Workers)
	c.head.responded = make(chan struct{}, 1)
	c.head.orderID = newOrderID()
	c.worker.orderID = newOrderID()
	for _, worker := range cfg.Workers {
		c.history.Workers = append(c.history.Workers, worker.NodeID)
	}
	if len(cfg.SpareGPUs) > 0 {
		c.gpus = &gpuLocks{names: cfg.SpareGPUs}
		c.cfg.Mark += " on spare GPU " + strings.Join(cfg.SpareGPUs, ",")
	}
	if cfg.Cold || c.gpus != nil {
		c.state.Suspended = true
		c.state.Model = cfg.Model
	}
	c.warnOfHarmfulFlag()
	return c, nil
}

// refuseOtherUser refuses a command that runs the server as another user, unless this node may kill
// the processes of all users. The error matches hastate.ErrInvalid.
func refuseOtherUser(command []string, mayEndAll bool) error {
	if name := filepath.Base(command[0]); (name == "sudo" || name == "doas") && !mayEndAll {
		return fmt.Errorf("%w: %s runs the model server as another user, "+
			"so this node is not permitted to kill it when the lease is lost: "+
			"run hanode as that user, or as root, and specify the server's own command",
			hastate.ErrInvalid, name)
	}
	return nil
}

// State is how the server stands; changed is closed at the next change.
func (c *Child) State() (s State, changed <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state, c.news
}

// set changes the state. mu must be held.
func (c *Child) set(change func(*State)) {
	change(&c.state)
	if c.state.Phase != Running && c.downSince.IsZero() {
		c.downSince = time.Now()
	}
	close(c.news)
	c.news = make(chan struct{})
}

func (c *Child) update(change func(*State)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.set(change)
}

// Run keeps the server running until ctx ends; then the server gets SIGTERM, and SIGKILL after the
// stop timeout. When Run returns nothing of it is left. The error is an *EndedError if the server
// has ended by itself and is not started again, nil otherwise.
func (c *Child) Run(ctx context.Context) error {
	if s, _ := c.State(); !s.adopted {
		if !c.clear(ctx) {
			return nil
		}
		c.update(func(s *State) {
			s.Phase = Gone
			s.Reason = "the model server has not been started yet"
		})
		c.removeSharedMemory(c.cfg.Mark)
		c.awaitFreeMemory(ctx)
	}
	if c.IsWorker() {
		c.work(ctx)
		return nil
	}
	stopLeading := c.leadWorkers()
	defer stopLeading()
	rules := Restarts{Limit: c.cfg.Crashes, Window: c.cfg.Window}
	for ctx.Err() == nil {
		how, ordered, started := c.live(ctx)
		if !started {
			break
		}
		c.stopWorkers(ctx.Err() != nil)
		c.dropSuspectWeights()
		if ordered {
			c.log.Info("the model server was stopped", "reason", how.Reason)
			continue
		}
		if c.dropRejectedFlag() {
			c.history.Stopped("it rejected a retired flag, and starts again without it")
			continue
		}
		quote := c.noteCrash(how)
		c.explainShortage(ctx)
		c.cfg.Check.Soon()
		if c.cfg.Once {
			how.Reason += quote // the node exits with it
			return how
		}
		if c.gpus != nil {
			c.log.Warn("the spare's model server exited", "reason", how.Reason+quote)
			c.update(func(s *State) {
				s.Suspended = true
				s.Reason = how.Reason
			})
			continue
		}
		wait, loop := rules.Ended(time.Now(), rand.Float64()) //nolint:gosec // it is no secret
		c.rest(ctx, how, quote, wait, loop)
	}
	return nil
}

// rest waits between two lives. quote is for the log.
func (c *Child) rest(ctx context.Context, how *EndedError, quote string, wait time.Duration, loop bool) {
	phase := Gone
	again := ""
	due := time.Now().Add(wait)
	next := "; restarting at " + serverlog.TimeOfDay(due)
	if loop {
		phase = Failed
		advice := "crash loop, check the model server's logs"
		if how.Code == 0 { // a daemon ends so and prints nothing, others after an error that they print
			advice += ", and whether its command stays in the foreground"
		}
		again = fmt.Sprintf(", %d times within %v: %s", c.cfg.Crashes, c.cfg.Window, advice)
	}
	c.log.Warn("the model server exited", "reason", how.Reason+quote+again+next)
	c.mu.Lock()
	if c.fresh { // it was not this model that has ended
		c.mu.Unlock()
		return
	}
	select { // what was wanted before this end is over
	case <-c.again:
	default:
	}
	c.set(func(s *State) {
		s.Phase = phase
		s.Reason = how.Reason + again + next
		s.Next = next
	})
	c.mu.Unlock()
	c.history.StartsAt(due)
	_ = retry.SleepOrWake(ctx, wait, c.again)
}

// Again starts a server that waits for its next start at once.
func (c *Child) Again() { retry.Wake(c.again) }

// Leave lets the server run, and end, but not be started again: the node is stopping.
func (c *Child) Leave() {
	c.mu.Lock()
	c.leaving = true
	c.mu.Unlock()
	c.Again()
}

// Lease tells the keeper until when the server may serve: if the node hangs, the keeper ends it
// then. until is an instant of clock.Boot, 0 when the server is silent. It does not wait.
func (c *Child) Lease(until clock.Instant) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.now != nil {
		c.now.order(newOrder(orderLease, int64(until)))
	}
}

// Kill ends all processes of the server at once. nil: certainly none of them is left; the server
// is started again then. It may be called for a server that does not run.
func (c *Child) Kill(ctx context.Context, reason string) error { return c.End(ctx, 0, reason) }

// End is Kill after a SIGTERM and so much time for the server to end by itself.
func (c *Child) End(ctx context.Context, grace time.Duration, reason string) error {
	c.mu.Lock()
	l := c.now
	switch {
	case l != nil && c.state.Phase == Running: // else it has ended by itself, which counts as such
		c.set(func(s *State) {
			s.Phase = Ending
			s.Ordered = true
			s.killedAt = time.Now().Add(grace)
			s.killedFailing = grace == 0 && c.failing.Load()
			s.Reason = "stopping the model server: " + reason
		})
	case c.state.Phase == Unclear:
		c.mu.Unlock()
		return errors.New(
			"a model server left by a previous hanode may still be running: wait until it has been killed",
		)
	}
	c.mu.Unlock()
	if l == nil {
		return nil
	}
	if err := l.end(ctx, grace); err != nil {
		return fmt.Errorf("the model server was killed but has not exited: "+
			"if this persists, its processes are stuck in the kernel (state D) and the host must be rebooted: %w",
			err)
	}
	return nil
}

// crashed ends a life that does no work any more. That counts as an end of its own, not as one that
// was ordered: a server that fails again and again is restarted less often.
func (c *Child) crashed(life uint64, reason string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.now == nil || c.state.Phase != Running || c.state.Life != life {
		return
	}
	c.set(func(s *State) {
		s.Phase = Ending
		s.killedAt = time.Now()
		s.condemned = true
		s.Reason = reason
	})
	c.now.signal(syscall.SIGKILL)
}

// clear ends what a former node, or a keeper that was killed, has left. It reports whether none of
// it is there any more; if not, ctx has ended.
func (c *Child) clear(ctx context.Context) bool { return c.clearMarked(ctx, c.cfg.Mark) }

// clearMarked is clear for the server of any node.
func (c *Child) clearMarked(ctx context.Context, mark string) bool {
	for tries := 0; ; tries++ {
		wait := retry.Delay(tries, time.Millisecond, time.Second)
		left, err := marked(mark)
		if err == nil && len(left) == 0 {
			return c.container == nil || c.removeContainers(ctx, mark)
		}
		for _, p := range left {
			err = errors.Join(err, end(p))
		}
		if wait == time.Second {
			c.log.Warn("processes of a previous model server are still running and block a new one",
				"processes", len(left),
				"error", err)
		}
		if retry.Sleep(ctx, wait) != nil {
			return false
		}
	}
}

// exitCode is what a shell makes of the way in which a process ended.
func exitCode(s syscall.WaitStatus) (code int, text string) {
	if !s.Exited() {
		return 128 + int(s.Signal()), fmt.Sprintf("killed by signal %d (%v)", int(s.Signal()), s.Signal())
	}
	return s.ExitStatus(), fmt.Sprintf("terminated with exit code %d", s.ExitStatus())
}
