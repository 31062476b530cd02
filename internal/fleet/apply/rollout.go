// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// DefaultStepTimeout is how long one server may take to drain, and to load a new version.
const DefaultStepTimeout = 30 * time.Minute

func (r *Run) stepTimeout() time.Duration {
	return cmp.Or(time.Duration(r.Rollout.GetStepMs())*time.Millisecond, DefaultStepTimeout)
}

// finishEarlierRollout follows a rollout that is under way to its end. It aborts one that leads
// elsewhere than the file does.
func (c *versionChange) finishEarlierRollout(ctx context.Context) error {
	progress, err := c.cluster.rollout(ctx, c.group)
	earlier := progress.GetRollout()
	if err != nil || !rollout.Active(earlier) {
		return ignoreNotFound(err)
	}
	if err := c.survey(ctx); err != nil {
		return err
	}

	running := earlier.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_RUNNING
	continues := running && versionOf(earlier.GetTarget()) == c.target
	if earlier.GetPaused() {
		err = c.steer(ctx, pb.RolloutOrder_ROLLOUT_ORDER_RESUME, "")
	}
	if running && !continues && err == nil {
		err = c.steer(ctx, pb.RolloutOrder_ROLLOUT_ORDER_ABORT, provision.FleetFile+" has another version")
	}
	if err != nil {
		return err
	}
	err = c.follow(ctx)
	if !continues && errors.Is(err, errRolloutFailed) {
		return nil
	}
	return err
}

// start starts the rollout, once the servers show the digest of the version that they have.
func (c *versionChange) start(ctx context.Context, previous string, target *pb.ModelRef) error {
	if _, err := c.register(ctx, previous); err != nil {
		return err
	}
	err := c.awaitStatus(ctx, settleTimeout, func(status *pb.StatusResponse) error {
		for _, s := range c.servers {
			shown := findServer(status, c.group, s.NodeID)
			if s.before == previous && takesRequests(status, shown) && shown.GetModel().GetDigest() == "" {
				return fmt.Errorf("%s does not show its version yet", s.NodeID)
			}
		}
		if servingPrimary(status, c.group) == nil {
			return fmt.Errorf("the model %s has no primary", c.group)
		}
		return nil
	})
	if err != nil {
		return err
	}

	step := uint64(c.stepTimeout().Milliseconds())
	plan := &pb.RolloutPlan{
		BakeMs:           c.Rollout.GetBakeMs(),
		MaxErrorPermille: c.Rollout.GetMaxErrorPermille(),
		StepMs:           step,
		WholeMs:          min(step*uint64(len(c.servers)+1), hastate.MaxPolicyMillis),
		MaxUnavailable:   uint32(1 + c.countUnavailable(c.group)),
		AllowSessionMove: c.Force,
	}
	request := &pb.StartRolloutRequest{Group: c.group, Target: target, Plan: plan}
	_, err = call(ctx, c.cluster, pb.NewModelServiceClient, pb.ModelServiceClient.StartRollout, request)
	if err != nil && strings.Contains(err.Error(), "--allow-session-move") {
		return Error{Cause: err, Advice: "run apply again when those sessions have ended, or add --force"}
	}
	return err
}

// steer gives the rollout an order. It is no error if the rollout has moved past it.
func (c *versionChange) steer(ctx context.Context, order pb.RolloutOrder, reason string) error {
	request := &pb.SteerRolloutRequest{Group: c.group, Order: order, Reason: reason}
	_, err := call(ctx, c.cluster, pb.NewModelServiceClient, pb.ModelServiceClient.SteerRollout, request)
	if errors.Is(err, hastate.ErrPrecondition) {
		return nil
	}
	return err
}

var (
	errRolloutFailed = errors.New("failed")
	errGoesBack      = errors.New("the rollout is going back")
)

// follow shows the rollout's progress and serves its orders, until it ends. The rollout's own
// deadline limits that, unless an operator pauses it.
func (c *versionChange) follow(ctx context.Context) error {
	var failures error
	shown := ""
	for {
		var progress *pb.GetRolloutResponse
		err := c.retryFor(ctx, settleTimeout, func() (err error) {
			progress, err = c.cluster.rollout(ctx, c.group)
			return err
		})
		if err != nil {
			return err
		}
		if line := c.DescribeRollout(progress); line != shown {
			shown = line
			c.report(c.group + ": " + line)
		}
		current := progress.GetRollout()
		if !rollout.Active(current) {
			return c.conclude(ctx, current, failures)
		}

		if err := c.serveOrder(ctx, progress); err != nil && !errors.Is(err, errGoesBack) {
			failures = errors.Join(failures, err)
			order := pb.RolloutOrder_ROLLOUT_ORDER_ABORT
			if current.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK {
				order = pb.RolloutOrder_ROLLOUT_ORDER_GIVE_UP
			}
			if err := c.steer(ctx, order, "hactl apply could not change a server"); err != nil {
				return errors.Join(failures, err)
			}
		}
		_ = retry.Sleep(ctx, pollEvery) // retryFor checks ctx
	}
}

// serveOrder changes one pinned server that the rollout is waiting for, if there is one.
func (c *versionChange) serveOrder(ctx context.Context, progress *pb.GetRolloutResponse) error {
	current := progress.GetRollout()
	goal := versionOf(rollout.Goal(current))
	for _, s := range c.servers {
		ordered := versionOf(rollout.Instance(current, s.NodeID).GetDesired()) == goal
		if !s.pinned || !ordered || s.has == goal || c.isDraining(progress, s) {
			continue
		}
		if s.files[goal] == nil {
			return fmt.Errorf("%s cannot get %s, which is neither installed there nor in the file", s.NodeID, goal)
		}
		return c.pinUnlessReverted(ctx, s, goal)
	}
	return nil
}

// isDraining reports whether a server with an order may still be finishing its responses, which
// cannot continue on another version. Its node asks for the restart when they have ended, within
// half of the step timeout.
func (c *versionChange) isDraining(progress *pb.GetRolloutResponse, s *changingServer) bool {
	if s.orderedAt.IsZero() {
		s.orderedAt = time.Now()
	}
	for _, shown := range progress.GetInstances() {
		servesOld := shown.GetState() == pb.InstanceState_INSTANCE_STATE_READY &&
			versionOf(shown.GetObserved()) == s.has
		asks := condition.InRollout(shown) == condition.NeedsRestart
		if shown.GetNodeId() == s.NodeID && servesOld && !asks && time.Since(s.orderedAt) < c.stepTimeout()/2 {
			return true
		}
	}
	s.orderedAt = time.Time{}
	return false
}

// pinUnlessReverted is pin, but stops waiting for a server as soon as the rollout gives up on it.
func (c *versionChange) pinUnlessReverted(ctx context.Context, s *changingServer, goal string) error {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watcher.Go(func() {
		for retry.Sleep(ctx, reportEvery) == nil {
			progress, err := c.cluster.rollout(ctx, c.group)
			if err == nil && versionOf(rollout.Goal(progress.GetRollout())) != goal {
				cancel(errGoesBack)
			}
		}
	})
	return c.pin(ctx, s, goal)
}

// conclude changes the pinned servers that an ended rollout has left out, such as spares, and
// returns its result. failures are those of this run's installs.
func (c *versionChange) conclude(ctx context.Context, ended *pb.Rollout, failures error) error {
	goal := versionOf(rollout.Goal(ended))
	for _, s := range c.servers {
		if s.pinned && s.files[goal] != nil && ended.GetPhase() != pb.RolloutPhase_ROLLOUT_PHASE_FAILED {
			failures = errors.Join(failures, c.pin(ctx, s, goal))
		}
	}
	if ended.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_DONE {
		return failures
	}

	c.settle(ctx)
	outcome := "the model is back on"
	if ended.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_FAILED {
		outcome = "not all servers are back on"
	}
	cause := cmp.Or(failures, errors.New(ended.GetReason()))
	return c.failure(
		fmt.Errorf("%s %w, and %s %s: %w", versionOf(ended.GetTarget()), errRolloutFailed, outcome, goal, cause),
	)
}
