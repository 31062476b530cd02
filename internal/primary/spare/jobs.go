// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// lockTimeout is how long a start waits for GPUs that are locked although no rival reports so.
	lockTimeout = time.Minute
	// firstBackoff is the pause after the first failed start.
	firstBackoff = 10 * time.Second
	// maxBackoff limits that pause, which grows with each further failure.
	maxBackoff = 10 * time.Minute
	// outageBackoff replaces that pause while the group has no server. It is long enough for
	// another group's spare to take the GPUs.
	outageBackoff = 2 * time.Second
)

// job does the slow work of a phase without holding Controller.mu, and returns the next phase.
type job func(ctx context.Context) phase

// jobRunner runs a controller's jobs in the background, one at a time. It belongs to
// Controller.Run.
type jobRunner struct {
	controller *Controller
	goroutines sync.WaitGroup
	// cancel cancels the latest job.
	cancel context.CancelFunc
	// running is set until that job has ended. Controller.mu guards it.
	running bool
}

// begin enters a phase and starts its job. It needs Controller.mu, and no job may be running.
func (r *jobRunner) begin(ctx context.Context, during phase, work job) {
	controller := r.controller
	ctx, cancel := context.WithCancel(ctx)
	controller.phase = during
	r.running = true
	r.cancel = cancel

	r.goroutines.Go(func() {
		defer cancel()
		next := work(ctx)

		controller.mu.Lock()
		defer controller.mu.Unlock()
		controller.phase = next
		r.running = false
		retry.Wake(controller.jobEnded)
	})
}

// stop cancels the running job, if any, and waits for it.
func (r *jobRunner) stop() {
	r.cancel()
	r.goroutines.Wait()
}

// start is the job that locks the GPUs and makes the server ready. After a failure, the next phase
// is vacating. After a success, the phase stays starting until Run has decided whether the server
// serves.
func (c *Controller) start(ctx context.Context) phase {
	adopted, _ := c.cfg.Process.Occupancy()

	lockCtx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	err := c.cfg.Process.Acquire(lockCtx)

	// The wait for the locks is not part of the start time.
	model := c.cfg.View().Model
	if err == nil && !adopted {
		c.noteStart(model)
	}
	if err == nil {
		err = c.awaitReady(ctx, model)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		if ctx.Err() == nil { // a canceled start has not failed
			c.starts.noteFailure(err)
		}
		return vacating
	}
	c.starts.noteSuccess()
	return starting
}

// noteStart records that the server begins to start or wake with a model.
func (c *Controller) noteStart(model *pb.ModelRef) {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, asleep := c.cfg.Process.Occupancy()
	c.starts.Began = time.Now()
	c.starts.Waking = asleep && model.GetDigest() == c.starts.Digest
	c.starts.Digest = model.GetDigest()
}

// noteSuccess records that the server is ready.
func (s *starts) noteSuccess() {
	switch {
	case s.Began.IsZero(): // it was ready before its node was reloaded
	case s.Waking:
		s.WakeUp = time.Since(s.Began)
	default:
		s.ColdStart = time.Since(s.Began)
	}
	*s = starts{Digest: s.Digest, ColdStart: s.ColdStart, WakeUp: s.WakeUp, WakeFailure: s.WakeFailure}
}

// noteFailure records why a start has failed, and begins the backoff. A failed wake-up has none,
// because a cold start may still work.
func (s *starts) noteFailure(err error) {
	if s.Waking {
		s.WakeFailure = hastate.Reason(err)
		s.TrialDue = true
		return
	}
	s.Failure = hastate.Reason(err)
	s.TrialDue = false
	s.RetryAt = time.Now().Add(retry.Delay(s.Failures, firstBackoff, maxBackoff))
	s.Failures++
	s.Streak.add(time.Now())
}

// awaitReady waits until the server is ready. It loads the model, at most once, if the server is
// stopped, asleep or without a model.
func (c *Controller) awaitReady(ctx context.Context, model *pb.ModelRef) error {
	ctx, cancel := context.WithTimeout(ctx, adapter.DefaultLoadTimeout)
	defer cancel()
	loaded := false
	for {
		status := c.serverStatus()
		_, processRuns := c.cfg.Process.Occupancy()
		asleep := status.State == pb.InstanceState_INSTANCE_STATE_WARM
		lacksModel := status.State == pb.InstanceState_INSTANCE_STATE_LIVE
		needsLoad := !processRuns || asleep || lacksModel
		if needsLoad && !loaded {
			if err := c.Load(ctx, model); err != nil {
				return err
			}
			loaded = true
			continue
		}

		if !processRuns {
			return errors.New("the model server exited during startup")
		}
		if status.State == pb.InstanceState_INSTANCE_STATE_READY {
			return nil
		}
		if err := retry.SleepOrWake(ctx, tick, c.statusArrived); err != nil {
			return fmt.Errorf("the model server is not ready after %v: %s", adapter.DefaultLoadTimeout, status.Reason)
		}
	}
}

// drain is the job that takes the server's requests away. If it is canceled or fails, the server
// keeps serving.
func (c *Controller) drain(ctx context.Context) phase {
	// Hurry if the rival's group has lost a server, but not if its requests only queue.
	rivalLostServer := func() bool { return c.Status().GetRivalNeed() > load }
	if err := c.cfg.Drain(ctx, rivalLostServer); err != nil {
		return serving
	}
	return vacating
}

// vacate is the job that frees the GPUs. If it fails, the phase stays, and Run tries again.
func (c *Controller) vacate(ctx context.Context) phase {
	c.mu.Lock()
	maySleep := c.status.State == pb.InstanceState_INSTANCE_STATE_READY && c.starts.WakeFailure == ""
	c.starts.Began = time.Time{}
	c.starts.Waking = false
	c.mu.Unlock()

	if err := c.cfg.Process.Vacate(ctx, maySleep); err != nil {
		c.cfg.Logger.Warn("cannot free the spare GPUs yet", "error", err)
		_ = retry.Sleep(ctx, time.Second) // Run sees the error
		return vacating
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.vacatedAt = time.Now()
	// The server's next report may be late, and the next start must not find it still READY.
	c.status.State = pb.InstanceState_INSTANCE_STATE_WARM
	// A server that has gone to sleep needs a trial of its wake-up too.
	if _, asleep := c.cfg.Process.Occupancy(); asleep && c.starts.WakeUp == 0 {
		c.starts.TrialDue = true
	}
	return idle
}
