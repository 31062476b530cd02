// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxMoves is how many changes of its state a spare remembers.
const maxMoves = 100

// Status returns what the spare is doing, and why.
func (c *Controller) Status() *pb.Spare {
	c.mu.Lock()
	defer c.mu.Unlock()
	return proto.CloneOf(c.published)
}

// Moves returns the latest changes of the spare's state, oldest first.
func (c *Controller) Moves() []*pb.SpareMove {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.moves)
}

// Watch implements adapter.Instance. Only one call may run at a time.
func (c *Controller) Watch(ctx context.Context, report func(adapter.Status)) error {
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.report = nil
	}()
	return c.Instance.Watch(ctx, func(status adapter.Status) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.status = status
		c.report = report
		c.reportInstance()
		retry.Wake(c.statusArrived)
	})
}

// serverStatus returns the latest status of the server itself.
func (c *Controller) serverStatus() adapter.Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.status
}

// reportInstance passes the server's status to the caller of Watch, with the spare's state as its
// reason. It needs mu.
func (c *Controller) reportInstance() {
	status := c.status
	reason := Describe(c.published)
	if c.phase == serving || c.phase == draining {
		if status.Reason != "" {
			reason += "; " + status.Reason
		}
	} else {
		// Outside of service, the server appears as a sleeping standby, whatever it is doing.
		status = adapter.Status{
			State:   pb.InstanceState_INSTANCE_STATE_WARM,
			Role:    pb.Role_ROLE_STANDBY,
			Epoch:   status.Epoch,
			Model:   status.Model,
			Started: status.Started,
		}
	}
	status.SpareState = c.published.GetState()
	status.Reason = input.RecordText(reason)
	if c.report != nil {
		c.report(status)
	}
}

// publish updates the status that others see, and reports it if its description has changed. It
// needs mu.
func (c *Controller) publish() {
	before := c.published
	c.published = c.currentStatus()
	if before.GetState() == c.published.GetState() && Describe(before) == Describe(c.published) {
		return
	}
	if c.published.GetState() != before.GetState() {
		c.recordMove(c.published)
	}
	c.reportInstance()
}

// recordMove stores, counts and logs a change of the spare's state. status has the new state. It
// needs mu.
func (c *Controller) recordMove(status *pb.Spare) {
	state := status.GetState()
	move := &pb.SpareMove{
		Group:  c.cfg.Group,
		NodeId: c.cfg.NodeID,
		UnixMs: time.Now().UnixMilli(),
		State:  state,
		Reason: status.GetReason(),
	}
	if len(c.moves) == maxMoves {
		c.moves = c.moves[1:]
	}
	c.moves = append(c.moves, move)
	c.moveCounts[state]++
	c.cfg.Logger.Info("spare: "+state, "group", c.cfg.Group, "gpus", status.GetGpus(), "reason", status.GetReason())
}

// currentStatus builds the spare's status from the controller's state. It needs mu.
func (c *Controller) currentStatus() *pb.Spare {
	holdsGPUs, processRuns := c.cfg.Process.Occupancy()
	retryDue := c.starts.Failure != "" && c.backoff() == NoBackoff
	status := &pb.Spare{
		Group:     c.cfg.Group,
		NodeId:    c.cfg.NodeID,
		Need:      c.decision.Need,
		RivalNeed: c.decision.Rival.GetNeed(),
		Holds:     holdsGPUs,
		Asleep:    processRuns && !holdsGPUs,
		TrialDue:  c.starts.TrialDue || retryDue,
		Failure:   c.starts.Failure,
		Reserved:  time.Now().Before(c.reservedUntil),
	}
	if c.phase != serving {
		status.Failure = cmp.Or(status.GetFailure(), c.checkFailure())
	}
	// The group's next spare must not count on one whose server is stalled or wrong.
	isReady := c.status.State == pb.InstanceState_INSTANCE_STATE_READY
	if c.phase == serving && isReady && !condition.Serves(c.status.State, c.status.Code) {
		status.Failure = cmp.Or(c.status.Reason, string(c.status.Code))
	}
	status.Gpus, status.Locks = c.cfg.Process.GPUs()
	if took, _ := c.lastStart(processRuns); took > 0 {
		status.LastStartMs = max(1, clock.Millis(took)) // 0 would mean that it has never started
	}
	status.State, status.Reason = c.stateAndReason(processRuns)
	return status
}

// checkFailure says why the server's check expects a start to fail, or is empty. The spare still
// tries when it is needed.
func (c *Controller) checkFailure() string {
	if checked, ok := c.cfg.Process.(interface{ CheckFailure() string }); ok {
		return checked.CheckFailure()
	}
	return ""
}

// lastStart returns the kind of start that the server would need next, a wake-up or a cold start,
// and how long the last one of that kind took. took is 0 if there has been none. It needs mu.
func (c *Controller) lastStart(processRuns bool) (took time.Duration, kind string) {
	if processRuns && c.starts.WakeUp > 0 {
		return c.starts.WakeUp, "wake-up"
	}
	return c.starts.ColdStart, "start"
}

// stateAndReason returns the spare's state, and its explanation for an operator. It needs mu.
func (c *Controller) stateAndReason(processRuns bool) (state, reason string) {
	decision := c.decision
	rival := decision.Rival
	rivalHasGPU := "group " + rival.GetGroup() + " has the GPU"
	took, kind := c.lastStart(processRuns)
	isComing := callsForService(decision.Need) && !c.starts.Streak.hopeless()
	afterFailure := ""
	if c.starts.Failure != "" {
		afterFailure = "; its last start failed: " + c.starts.Failure
	}

	switch {
	// The server has requests.
	case c.phase == serving:
		return Serving, decision.Why
	case c.phase == draining && !processRuns:
		return Leaving, "its model server has exited"
	case c.phase == draining && rival != nil:
		return Leaving, "group " + rival.GetGroup() + " needs the GPU"
	case c.phase == draining:
		return Leaving, "it is no longer needed"

	// The group is about to get a server, so gates let its requests wait.
	case isComing && c.phase == starting:
		return Starting, decision.Why + afterFailure
	case isComing:
		return Waiting, decision.Why + ", as soon as the GPU is free" + afterFailure
	case decision.Awaited != "" && !c.serverStreak.hopeless():
		return Waiting, decision.Awaited + " is starting" + afterFailure

	// A failure shows until a start succeeds.
	case c.starts.Failure != "":
		return Failed, c.starts.Failure
	case c.checkFailure() != "":
		return Failed, c.checkFailure()

	// The spare is in reserve.
	case rival.GetNeed() == noServer:
		return Unavailable, rivalHasGPU + ", and no other server"
	case took == 0:
		return Untested, "it counts once its first start has succeeded"
	case decision.Need == trial:
		return Testing, decision.Why
	}

	reason = fmt.Sprintf("its last %s took %v", kind, roundForDisplay(took))
	if servesOrWill(rival) {
		reason += "; " + rivalHasGPU + ", but would yield"
	}
	if c.starts.WakeFailure != "" {
		reason += "; it stays cold, because a wake-up failed: " + c.starts.WakeFailure
	}
	return StandingBy, reason
}

// roundForDisplay rounds to tenths of a second, or to milliseconds if that would give 0.
func roundForDisplay(took time.Duration) time.Duration {
	if rounded := took.Round(100 * time.Millisecond); rounded != 0 {
		return rounded
	}
	return took.Round(time.Millisecond)
}
