// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// lockTimeout is how long a start waits for GPUs that are locked although no rival reports so.
	lockTimeout = time.Minute
	// firstBackoff is the pause after the first failed start.
	firstBackoff = 10 * time.Second
	// maxBackoff limits that pause, which grows with each further failure.
	maxBackoff = 10 * time.Minute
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
	alreadyHeldGPUs, processWasRunning := c.cfg.Process.Occupancy()

	lockCtx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	err := c.cfg.Process.Acquire(lockCtx)

	// The wait for the locks is not part of the start time.
	began := time.Now()
	model := c.cfg.View().Model
	if err == nil {
		err = c.awaitReady(ctx, model)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		if ctx.Err() == nil { // a canceled start has not failed
			c.noteFailedStart(err)
		}
		return vacating
	}

	c.failure = ""
	c.failures = 0
	c.trialDue = false
	c.digest = model.GetDigest()
	switch {
	case alreadyHeldGPUs:
		// The start began before the node was reloaded, so only its last part was measured. Use
		// that only if no other time is known.
		if c.coldStart == 0 {
			c.coldStart = time.Since(began)
		}
	case processWasRunning: // it was asleep
		c.wakeUp = time.Since(began)
	default:
		c.coldStart = time.Since(began)
	}
	return starting
}

// noteFailedStart records why a start has failed, and begins the backoff. It needs mu.
func (c *Controller) noteFailedStart(err error) {
	c.failure = hastate.Reason(err)
	c.trialDue = false
	c.retryAt = time.Now().Add(retry.Delay(c.failures, firstBackoff, maxBackoff))
	c.failures++
}

// awaitReady waits until the server is ready. It loads the model, at most once, if the server is
// stopped, asleep or without a model.
func (c *Controller) awaitReady(ctx context.Context, model *pb.ModelRef) error {
	ctx, cancel := context.WithTimeout(ctx, instance.DefaultLoadTimeout)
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
			return fmt.Errorf("the model server is not ready after %v: %s", instance.DefaultLoadTimeout, status.Reason)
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
	ready := c.serverStatus().State == pb.InstanceState_INSTANCE_STATE_READY
	if err := c.cfg.Process.Vacate(ctx, ready); err != nil {
		c.cfg.Logger.Warn("cannot free the spare GPUs yet", "error", err)
		_ = retry.Sleep(ctx, time.Second) // Run sees the error
		return vacating
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	// The server's next report may be late, and the next start must not find it still READY.
	c.status.State = pb.InstanceState_INSTANCE_STATE_WARM
	// A server that has gone to sleep needs a trial of its wake-up too.
	if _, asleep := c.cfg.Process.Occupancy(); asleep && c.wakeUp == 0 {
		c.trialDue = true
	}
	return idle
}
