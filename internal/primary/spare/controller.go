// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// tick is the longest time between two decisions.
const tick = 250 * time.Millisecond

// Process is the model server of a spare, as its parent sees it.
type Process interface {
	// GPUs returns the names of the server's GPUs, and the identifiers of their locks.
	GPUs() (names string, locks []string)
	// Occupancy reports whether the server holds its GPUs, and whether its process runs, awake or
	// asleep.
	Occupancy() (holdsGPUs, processRuns bool)
	// Acquire waits until the server holds its GPUs. Only then may it be loaded.
	Acquire(ctx context.Context) error
	// Vacate stops the server or puts it to sleep, and then gives up its GPUs. Without maySleep, it
	// is always stopped.
	Vacate(ctx context.Context, maySleep bool) error
}

// Config is what a Controller needs. All fields are required.
type Config struct {
	NodeID   string
	Group    string
	Instance adapter.Instance
	Process  Process
	// View returns what is known about the cluster. It must not block.
	View func() View
	// Join lets the server take requests.
	Join func()
	// Drain undoes Join without failing a request, unless ctx ends first. After an error the server
	// still serves. hurry reports that another group is waiting for the GPUs.
	Drain  func(ctx context.Context, hurry func() bool) error
	Logger *slog.Logger
}

// phase is what the controller is doing.
type phase int

const (
	// idle means that the spare does not hold its GPUs.
	idle phase = iota
	// starting means that the server is getting ready, or is ready and has not joined yet.
	starting
	// serving means that the server takes requests.
	serving
	// draining means that the server's requests are moving away or finishing.
	draining
	// vacating means that the server is stopping or going to sleep, to free its GPUs.
	vacating
)

// Controller carries out a spare's decisions. As an Instance, it reports the server's real status
// only while the server takes requests.
type Controller struct {
	adapter.Instance
	cfg Config
	// jobEnded wakes Run.
	jobEnded chan struct{}
	// statusArrived wakes a start that waits for the server.
	statusArrived chan struct{}

	// mu guards all fields below.
	mu       sync.Mutex
	policy   Policy
	decision Decision
	phase    phase

	// status is the server's own latest status.
	status adapter.Status
	// report is the callback of Watch, or nil.
	report func(adapter.Status)
	// published is the spare's status as others see it.
	published *pb.Spare
	// moves are the latest changes of its state, oldest first.
	moves []*pb.SpareMove
	// moveCounts counts all such changes, by the new state.
	moveCounts map[string]uint64

	// starts is what its starts have shown.
	starts starts
	// serverStreak has the failed starts of the group's other servers.
	serverStreak streak
	// reservedUntil is the end of its reservation for a planned change.
	reservedUntil time.Time
	// vacatedAt is when it last freed its GPUs.
	vacatedAt time.Time
}

// starts is what a spare has learned from its starts. It is a part of Memory.
type starts struct {
	// Digest identifies the model for which ColdStart and WakeUp were measured.
	Digest string
	// ColdStart is how long the last start of a new process took, or 0.
	ColdStart time.Duration
	// WakeUp is how long the last start of a sleeping process took, or 0.
	WakeUp time.Duration
	// TrialDue is set while a start is wanted to show that the spare works, and how fast.
	TrialDue bool

	// Began is when the start in progress got its GPUs, or zero.
	Began time.Time
	// Waking is set if that start is a wake-up.
	Waking bool

	// WakeFailure is why a wake-up has failed, or "". The server does not sleep again after that.
	WakeFailure string
	// Failure is why the last start failed, or "".
	Failure string
	// Failures counts the consecutive starts that have failed.
	Failures int
	// RetryAt is the end of the backoff after the last of them.
	RetryAt time.Time
	// Streak has those of them since the group last had a server.
	Streak streak
}

// New returns a controller whose first trial start is due.
func New(cfg Config) *Controller {
	c := &Controller{
		Instance:      cfg.Instance,
		cfg:           cfg,
		jobEnded:      make(chan struct{}, 1),
		statusArrived: make(chan struct{}, 1),
		starts:        starts{TrialDue: true},
		moveCounts:    map[string]uint64{},
	}
	c.published = c.currentStatus()
	return c
}

// Try requests a trial start as soon as the GPUs are free, and ends any backoff. A spare that
// serves needs no trial. One that has stayed cold may sleep again.
func (c *Controller) Try() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.starts.TrialDue = c.phase != serving
	c.starts.WakeFailure = ""
	c.starts.RetryAt = time.Time{}
	c.publish()
}

// Run starts and stops the server until ctx ends, and then leaves it as it is.
func (c *Controller) Run(ctx context.Context) {
	jobs := &jobRunner{controller: c, cancel: func() {}}
	defer jobs.stop()

	c.mu.Lock()
	c.adopt(ctx, jobs)
	c.mu.Unlock()

	for ctx.Err() == nil {
		view := c.cfg.View()

		c.mu.Lock()
		c.forgetStaleTimes(view)
		previous := c.decision
		c.decision = c.policy.Decide(time.Now(), c.currentStatus(), view, c.backoff())
		c.trackOutage(view, previous)
		c.advance(ctx, jobs)
		c.publish()
		c.mu.Unlock()

		_ = retry.SleepOrWake(ctx, tick, c.jobEnded) // the loop sees the error
	}
}

// adopt takes over the server in the state in which the node's previous process left it, as after a
// reload. It needs mu.
func (c *Controller) adopt(ctx context.Context, jobs *jobRunner) {
	holdsGPUs, processRuns := c.cfg.Process.Occupancy()
	switch {
	case holdsGPUs && processRuns: // it is awake, and stays so
		jobs.begin(ctx, starting, c.start)
	case holdsGPUs: // its process is gone, so free the GPUs
		c.phase = vacating
	}
}

// forgetStaleTimes drops the start times that no longer apply, and makes a trial due to measure
// them again. It needs mu.
func (c *Controller) forgetStaleTimes(view View) {
	digest := view.Model.GetDigest()
	// A new model counts only once its rollout is over.
	hasNewModel := digest != c.starts.Digest && view.Current && !view.Rollout
	if hasNewModel && c.phase == idle {
		c.starts = starts{Digest: digest, TrialDue: true}
	}

	// If a sleeping spare has lost its process, its next start is a cold one. The trial starts a
	// new process, which can sleep again.
	if _, processRuns := c.cfg.Process.Occupancy(); !processRuns && c.starts.WakeUp > 0 {
		c.starts.WakeUp = 0
		c.starts.TrialDue = true
	}
}

// backoff returns what is left of the pause after a failed start. It needs mu.
func (c *Controller) backoff() Backoff {
	switch {
	case !time.Now().Before(c.starts.RetryAt):
		return NoBackoff
	case c.phase == vacating || time.Since(c.vacatedAt) < outageBackoff:
		return FullBackoff
	case c.starts.Failures >= hopelessStarts:
		return BackoffUnlessFree
	}
	return BackoffUnlessOut
}

// advance takes the next step toward the current decision, if there is one. It needs mu.
func (c *Controller) advance(ctx context.Context, jobs *jobRunner) {
	need := c.decision.Need
	_, processRuns := c.cfg.Process.Occupancy()
	shouldServe := callsForService(need)

	// A job runs to its end, unless the decision has reversed.
	if jobs.running {
		startIsUnneeded := c.phase == starting && need == noNeed
		drainIsUnneeded := c.phase == draining && shouldServe && processRuns
		if startIsUnneeded || drainIsUnneeded {
			jobs.cancel()
		}
		return
	}

	// No job is running, so begin the one that the phase and the need call for.
	switch c.phase {
	case idle:
		rivalHoldsGPUs := c.decision.Rival.GetHolds()
		if need != noNeed && !rivalHoldsGPUs {
			jobs.begin(ctx, starting, c.start)
		}
	case starting: // the start has succeeded
		if shouldServe {
			c.cfg.Join()
			c.phase = serving
		} else {
			jobs.begin(ctx, vacating, c.vacate)
		}
	case serving:
		if !shouldServe || !processRuns {
			jobs.begin(ctx, draining, c.drain)
		}
	case draining: // this phase lasts only as long as its job
	case vacating: // the GPUs are not free yet
		jobs.begin(ctx, vacating, c.vacate)
	}
}
