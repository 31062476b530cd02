// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// tick is the time between two decisions.
	tick = 250 * time.Millisecond
	// lockTimeout is how long the GPUs may be locked by someone who does not say so.
	lockTimeout = time.Minute
	// The pause after a failed start grows between these.
	firstPause, lastPause = 10 * time.Second, 10 * time.Minute
	maxMoves              = 100
)

// Process is the model server of a spare, as its parent sees it.
type Process interface {
	// GPUs returns their names and the identifiers of their locks.
	GPUs() (names string, locks []string)
	// Occupancy reports whether it has its GPUs, and whether it runs, awake or asleep.
	Occupancy() (holds, runs bool)
	// Acquire waits until it has its GPUs. Only then may it be loaded.
	Acquire(ctx context.Context) error
	// Vacate stops it or puts it to sleep, and then gives up its GPUs.
	Vacate(ctx context.Context, ready bool) error
}

// Config is what a Controller needs. All fields are required.
type Config struct {
	NodeID   string
	Group    string
	Instance instance.Instance
	Process  Process
	// View must not block.
	View func() View
	// Join lets the server take requests. Drain undoes that without failing one, unless ctx ends
	// first. hurry reports that another group is waiting.
	Join   func()
	Drain  func(ctx context.Context, hurry func() bool) error
	Logger *slog.Logger
}

// phase is what the controller is doing.
type phase int

const (
	idle phase = iota
	starting
	serving
	draining
	vacating
)

// Controller carries out a spare's decisions. As an Instance it shows the server only while that
// serves.
type Controller struct {
	instance.Instance
	cfg Config
	// wake has a token when there is news for Run, and seen when there is for start.
	wake, seen chan struct{}

	mu       sync.Mutex // guards all below
	policy   Policy
	decision Decision
	phase    phase
	// status is the server's own, and report passes it on.
	status instance.Status
	report func(instance.Status)
	shown  *pb.Spare
	// coldStart and wakeUp are how long they last took with the model that has digest.
	coldStart, wakeUp time.Duration
	digest            string
	trialDue          bool
	// failure is that of the last start. None follows before retryAt.
	failure  string
	failures int
	retryAt  time.Time
	// moves are the last changes of its state, and counts has the number of all.
	moves  []*pb.SpareMove
	counts map[string]uint64
}

// New returns a controller whose first start is due.
func New(cfg Config) *Controller {
	c := &Controller{
		Instance: cfg.Instance,
		cfg:      cfg,
		wake:     make(chan struct{}, 1),
		seen:     make(chan struct{}, 1),
		trialDue: true,
		counts:   map[string]uint64{},
	}
	c.shown = c.describe()
	return c
}

// Status says what the spare is doing, and why.
func (c *Controller) Status() *pb.Spare {
	c.mu.Lock()
	defer c.mu.Unlock()
	return proto.CloneOf(c.shown)
}

// Moves returns the last changes of its state, the oldest first.
func (c *Controller) Moves() []*pb.SpareMove {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.moves)
}

// Try has the spare started once, as soon as its GPUs are free. One that serves needs no trial.
func (c *Controller) Try() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.trialDue = c.phase != serving
	c.retryAt = time.Time{}
	c.publish()
}

// Watch implements instance.Instance. There must be only one at a time.
func (c *Controller) Watch(ctx context.Context, report func(instance.Status)) error {
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.report = nil
	}()
	return c.Instance.Watch(ctx, func(s instance.Status) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.status = s
		c.report = report
		c.tell()
		retry.Wake(c.seen)
	})
}

// tell reports the server's status. It needs mu.
func (c *Controller) tell() {
	s := c.status
	reason := Describe(c.shown)
	if c.phase != serving && c.phase != draining {
		s = instance.Status{
			State:   pb.InstanceState_INSTANCE_STATE_WARM,
			Role:    pb.Role_ROLE_STANDBY,
			Epoch:   s.Epoch,
			Model:   s.Model,
			Started: s.Started,
		}
	} else if s.Reason != "" {
		reason += "; " + s.Reason
	}
	s.Reason = input.RecordText(reason)
	if c.report != nil {
		c.report(s)
	}
}

// Run starts and stops the server until ctx ends, and then leaves it as it is. lastStart is that of
// a server which was already running.
func (c *Controller) Run(ctx context.Context, lastStart time.Duration) {
	var jobs sync.WaitGroup
	defer jobs.Wait()
	cancel := func() {}
	defer func() { cancel() }()
	// A job ends by moving to the next phase. Only one runs at a time.
	running := false
	begin := func(p phase, job func(context.Context) phase) {
		own, stop := context.WithCancel(ctx)
		c.phase = p
		running = true
		cancel = stop
		jobs.Go(func() {
			defer stop()
			next := job(own)
			c.mu.Lock()
			defer c.mu.Unlock()
			c.phase = next
			running = false
			retry.Wake(c.wake)
		})
	}
	c.mu.Lock()
	c.digest = c.cfg.View().Model.GetDigest()
	c.coldStart = lastStart
	if holds, runs := c.cfg.Process.Occupancy(); holds && runs {
		c.policy.Resume(time.Now())
		begin(starting, c.start)
	} else if holds {
		c.phase = vacating
	}
	c.mu.Unlock()
	for ctx.Err() == nil {
		v := c.cfg.View()
		c.mu.Lock()
		if digest := v.Model.GetDigest(); digest != c.digest && v.Current && !v.Rollout && c.phase == idle {
			c.digest = digest
			c.coldStart = 0
			c.wakeUp = 0
			c.trialDue = true
			c.retryAt = time.Time{}
		}
		if _, runs := c.cfg.Process.Occupancy(); !runs && c.wakeUp > 0 {
			// It has lost its process, and sleeps again after a start.
			c.wakeUp = 0
			c.trialDue = true
		}
		c.decision = c.policy.Decide(time.Now(), c.describe(), v, !time.Now().Before(c.retryAt))
		need := c.decision.Need
		switch _, runs := c.cfg.Process.Occupancy(); {
		case c.phase == starting && need == noNeed && running, c.phase == draining && need > trial && runs:
			cancel()
		case running:
		case c.phase == idle && need != noNeed && !c.decision.Rival.GetHolds():
			begin(starting, c.start)
		case c.phase == starting && need > trial:
			c.cfg.Join()
			c.phase = serving
		case c.phase == serving && (need <= trial || !runs):
			begin(draining, c.drain)
		case c.phase == starting, c.phase == vacating:
			begin(vacating, c.vacate)
		}
		c.publish()
		c.mu.Unlock()
		_ = retry.SleepOrWake(ctx, tick, c.wake) // the loop sees the error
	}
}

func (c *Controller) serverStatus() instance.Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.status
}

// start makes the server ready. After a success the phase stays, until Run has decided whether it
// serves.
func (c *Controller) start(ctx context.Context) phase {
	adopted, asleep := c.cfg.Process.Occupancy()
	locking, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	err := c.cfg.Process.Acquire(locking)
	began := time.Now()
	model := c.cfg.View().Model
	if err == nil {
		err = c.awaitReady(ctx, model)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case err == nil:
		c.failure = ""
		c.failures = 0
		c.trialDue = false
		c.digest = model.GetDigest()
		if !adopted && asleep {
			c.wakeUp = time.Since(began)
		} else if !adopted || c.coldStart == 0 {
			c.coldStart = time.Since(began)
		}
		return starting
	case ctx.Err() == nil:
		c.failure = hastate.Reason(err)
		c.trialDue = false
		c.retryAt = time.Now().Add(retry.Delay(c.failures, firstPause, lastPause))
		c.failures++
	}
	return vacating
}

func (c *Controller) awaitReady(ctx context.Context, model *pb.ModelRef) error {
	ctx, cancel := context.WithTimeout(ctx, instance.DefaultLoadTimeout)
	defer cancel()
	loaded := false
	for {
		s := c.serverStatus()
		switch _, runs := c.cfg.Process.Occupancy(); {
		case !loaded &&
			(!runs ||
				s.State == pb.InstanceState_INSTANCE_STATE_WARM ||
				s.State == pb.InstanceState_INSTANCE_STATE_LIVE):
			if err := c.Load(ctx, model); err != nil {
				return err
			}
			loaded = true
		case !runs:
			return errors.New("the model server exited during startup")
		case s.State == pb.InstanceState_INSTANCE_STATE_READY:
			return nil
		case retry.SleepOrWake(ctx, tick, c.seen) != nil:
			return fmt.Errorf("the model server is not ready after %v: %s", instance.DefaultLoadTimeout, s.Reason)
		}
	}
}

func (c *Controller) drain(ctx context.Context) phase {
	err := c.cfg.Drain(ctx, func() bool { return c.Status().GetRivalNeed() > load })
	if err != nil {
		return serving
	}
	return vacating
}

func (c *Controller) vacate(ctx context.Context) phase {
	if err := c.cfg.Process.Vacate(ctx, c.serverStatus().State == pb.InstanceState_INSTANCE_STATE_READY); err != nil {
		c.cfg.Logger.Warn("cannot free the spare GPUs yet", "error", err)
		_ = retry.Sleep(ctx, time.Second) // Run sees the error
		return vacating
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.status.State = pb.InstanceState_INSTANCE_STATE_WARM // the next report may be late
	if _, asleep := c.cfg.Process.Occupancy(); asleep && c.wakeUp == 0 {
		c.trialDue = true // a wake-up has to be tried too
	}
	return idle
}

// publish updates what others see. It needs mu.
func (c *Controller) publish() {
	before := c.shown
	c.shown = c.describe()
	if Describe(before) == Describe(c.shown) {
		return
	}
	if state := c.shown.GetState(); state != before.GetState() {
		move := &pb.SpareMove{
			Group:  c.cfg.Group,
			NodeId: c.cfg.NodeID,
			UnixMs: time.Now().UnixMilli(),
			State:  state,
			Reason: c.shown.GetReason(),
		}
		c.moves = append(c.moves[max(0, len(c.moves)+1-maxMoves):], move)
		c.counts[state]++
		c.cfg.Logger.Info("spare: "+state,
			"group", c.cfg.Group,
			"gpus", c.shown.GetGpus(),
			"reason", c.shown.GetReason())
	}
	c.tell()
}

// describe needs mu.
func (c *Controller) describe() *pb.Spare {
	d := c.decision
	holds, runs := c.cfg.Process.Occupancy()
	s := &pb.Spare{
		Group:     c.cfg.Group,
		NodeId:    c.cfg.NodeID,
		Need:      d.Need,
		RivalNeed: d.Rival.GetNeed(),
		Holds:     holds,
		Asleep:    runs && !holds,
		TrialDue:  c.trialDue || c.failure != "" && !time.Now().Before(c.retryAt),
		Failure:   c.failure,
	}
	s.Gpus, s.Locks = c.cfg.Process.GPUs()
	took := c.coldStart
	verb := "start"
	if runs && c.wakeUp > 0 {
		took = c.wakeUp
		verb = "wake-up"
	}
	if took > 0 {
		s.LastStartMs = max(1, clock.Millis(took))
	}
	taken := "group " + d.Rival.GetGroup() + " has the GPU"
	switch {
	case c.phase == serving:
		s.State = Serving
		s.Reason = d.Why
	case c.phase == draining && !runs:
		s.State = Leaving
		s.Reason = "its model server has exited"
	case c.phase == draining && d.Rival != nil:
		s.State = Leaving
		s.Reason = "group " + d.Rival.GetGroup() + " needs the GPU"
	case c.phase == draining:
		s.State = Leaving
		s.Reason = "it is no longer needed"
	case c.failure != "":
		s.State = Failed
		s.Reason = c.failure
	case d.Need > trial && c.phase == starting:
		s.State = Starting
		s.Reason = d.Why
	case d.Need > trial:
		s.State = Waiting
		s.Reason = d.Why + ", as soon as the GPU is free"
	case d.Awaited != "":
		s.State = Waiting
		s.Reason = d.Awaited + " is starting, and should be ready sooner"
	case s.GetRivalNeed() == noServer:
		s.State = Unavailable
		s.Reason = taken + ", and no other server"
	case took == 0:
		s.State = Untested
		s.Reason = "it counts once its first start has succeeded"
	case d.Need == trial:
		s.State = Testing
		s.Reason = d.Why
	default:
		s.State = StandingBy
		s.Reason = fmt.Sprintf("its last %s took %v",
			verb, cmp.Or(took.Round(100*time.Millisecond), took.Round(time.Millisecond)))
		if engaged(d.Rival) {
			s.Reason += "; " + taken + ", but would yield"
		}
	}
	return s
}
