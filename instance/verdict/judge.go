// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hastate/hastate/instance/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Judge collects the observations of one server. It is not safe for concurrent use.
type Judge struct {
	limits Limits

	// now is the latest time that the judge was given.
	now time.Time
	// watched is the judge's clock: how long the server has been observed, without the gaps in
	// which the caller was paused. All other points in time in this package are values of this
	// clock.
	watched time.Duration

	// state is the latest that the server has reported, except for FAILED. It is DOWN until a
	// process has first responded.
	state pb.InstanceState
	// stateReason is the reason or the warning that came with it.
	stateReason string
	// respondedAt is when the server last responded to anything.
	respondedAt time.Duration
	// probeDueAt is when a probe was due after the last one that got a response.
	probeDueAt time.Duration
	// provenAt is when the engine last showed that it works.
	provenAt time.Duration
	// succeededAt is when a request or a canary last succeeded.
	succeededAt time.Duration

	// warm is set once a request or a canary is known to have succeeded in this process.
	warm bool
	// slow is set from the first timeout or stall. It matters only until the process is warm.
	slow bool
	// slowSince is when slow was set.
	slowSince time.Duration

	probes   probeState
	counters counterState
	gate     gateState
	stall    stallState
	canary   canaryState
	// engines is nil unless the server has several.
	// It is a pointer, so that Judge stays comparable.
	engines *map[string]engineState
	// failure stands until the engine has shown that it works.
	failure failure
}

// probeState is what the latest health probes have found wrong.
type probeState struct {
	// refused is set if the server's port refuses connections.
	refused       bool
	refusedReason string

	// unanswered counts the consecutive probes without a response.
	unanswered int
	// unansweredReason is the error of the first of them.
	unansweredReason string
	// silent counts those of them since the server last showed its counters.
	silent int

	// failureReports counts the consecutive probes in which the server reported failure, without a
	// step between them.
	failureReports int
	// reportedFailure is the reason in the first report, or "" if the server reports none any more.
	reportedFailure string
	// reportedAt is when that report came.
	reportedAt time.Duration
}

// failure is why the server is FAILED. The zero value means that it is not.
type failure struct {
	cause  Cause
	reason string
	// at is when it became certain.
	at time.Duration
}

// New returns a judge that has observed nothing. The limits must be valid, and have their defaults
// filled in.
func New(limits Limits) *Judge {
	return &Judge{
		limits: limits,
		state:  pb.InstanceState_INSTANCE_STATE_DOWN,
		canary: canaryState{due: limits.CanaryEvery},
	}
}

// Pass advances the judge's clock. Call it once per interval, even if there is nothing else to
// report: a longer gap counts as two intervals at most.
func (j *Judge) Pass(now time.Time) {
	if j.now.IsZero() {
		j.now = now
	}
	if gap := now.Sub(j.now); gap > 0 {
		j.watched += min(gap, 2*j.limits.Interval)
		j.now = now
	}
}

// watchedAt converts a time shortly before now to the judge's clock. It errs on the early side.
func (j *Judge) watchedAt(when time.Time) time.Duration {
	age := max(j.now.Sub(when), 0)
	return j.watched - age
}

// forgetProcess forgets what was observed of a process that has exited.
func (j *Judge) forgetProcess() {
	*j = Judge{
		limits:      j.limits,
		now:         j.now,
		watched:     j.watched,
		state:       pb.InstanceState_INSTANCE_STATE_DOWN,
		provenAt:    j.watched,
		succeededAt: j.watched,
		canary:      canaryState{due: j.watched + j.limits.CanaryEvery},
	}
}

// Look records the result of a health probe.
func (j *Judge) Look(now time.Time, look preset.Look) {
	j.Pass(now)

	// A response that says DOWN, or gives no state, is treated like no response.
	hasState := look.State != pb.InstanceState_INSTANCE_STATE_DOWN &&
		look.State != pb.InstanceState_INSTANCE_STATE_UNSPECIFIED
	unanswered := look.Reach == preset.Silent || (look.Reach == preset.Answered && !hasState)

	switch {
	case look.Reach == preset.Refused:
		j.forgetProcess()
		j.probes.refused = true
		j.probes.refusedReason = look.Reason
	case look.NeedsKey && j.state != pb.InstanceState_INSTANCE_STATE_DOWN:
		// The server rejects this node's API key, which may have been rotated before the server's.
		// Its clients may still be served, so it keeps its state.
		j.noteResponse()
		j.stateReason = look.Reason
	case unanswered:
		j.noteNoResponse(look.Reason)
	case look.State == pb.InstanceState_INSTANCE_STATE_FAILED:
		j.noteReportedFailure(look.Reason)
	default:
		j.noteReportedState(look)
	}
}

// noteResponse records that the server has responded to a probe.
func (j *Judge) noteResponse() {
	j.probes.refused = false
	j.probes.unanswered = 0
	j.noteAlive()
	j.probeDueAt = j.lastWell() - j.limits.Interval
}

// noteNoResponse records a probe that went unanswered.
func (j *Judge) noteNoResponse(reason string) {
	j.probes.refused = false
	if j.probes.unanswered == 0 {
		j.probes.unansweredReason = reason
	}
	j.probes.unanswered++
	j.probes.silent++
}

// noteReportedFailure records a probe in which the server says that it has failed.
func (j *Judge) noteReportedFailure(reason string) {
	j.noteResponse()
	if j.state == pb.InstanceState_INSTANCE_STATE_DOWN {
		j.state = pb.InstanceState_INSTANCE_STATE_LIVE // it runs, but has shown no more than that
	}

	if j.probes.reportedFailure == "" {
		j.probes.reportedFailure = reason
		j.probes.reportedAt = j.watched
	}
	if j.shedsProbes() {
		return
	}
	j.probes.failureReports++
	if j.probes.failureReports >= j.limits.Looks {
		const format = "the model server reported failure in %d consecutive health checks: %s"
		j.fail(CauseSaid, fmt.Sprintf(format, j.limits.Looks, reason))
	}
}

// noteReportedState records a probe in which the server reports any state but FAILED.
func (j *Judge) noteReportedState(look preset.Look) {
	j.noteResponse()
	j.probes.failureReports = 0
	j.probes.reportedFailure = ""
	if j.failure.cause == CauseSaid {
		j.failure = failure{} // the server no longer reports it
	}

	// If the server starts or stops serving, as when it has loaded a model or gone to sleep,
	// earlier stalls and failures are obsolete.
	if servesRequests(look.State) != servesRequests(j.state) {
		j.failure = failure{}
		j.counters.readErrorIsOld = !j.counters.unsupported
		j.noteSuccess()
	}

	j.state = look.State
	j.stateReason = look.Reason
	if look.State == pb.InstanceState_INSTANCE_STATE_READY {
		j.stateReason = look.Warning
	}
}

// servesRequests reports whether an engine in a state is expected to make progress on its requests.
func servesRequests(state pb.InstanceState) bool {
	return state == pb.InstanceState_INSTANCE_STATE_READY || state == pb.InstanceState_INSTANCE_STATE_DRAINING
}

// Tested records the result of a canary that the judge has not sent, such as that of a promotion.
// After an error, the judge wants one of its own at once.
func (j *Judge) Tested(err error) {
	switch {
	case err == nil:
		j.warm = true
		j.canary.passes++
	case errors.Is(err, context.DeadlineExceeded):
		j.noteSlow()
	case !errors.Is(err, context.Canceled):
		j.canary.retest = true
		j.canary.due = min(j.canary.due, j.watched)
	}
}

// noteSlow records that a request has timed out or stalled.
func (j *Judge) noteSlow() {
	if !j.slow {
		j.slow = true
		j.slowSince = j.watched
	}
}

// warmingUp reports whether the process may still be compiling kernels for its first request.
func (j *Judge) warmingUp() bool {
	firstRequestIsSlow := !j.warm && j.slow
	withinTimeout := j.watched-j.slowSince < warmUpTimeout
	// Compiling explains a delay, but not an error.
	reportedError := j.canary.gotError || j.failure.cause == CauseSaid
	return firstRequestIsSlow && withinTimeout && !reportedError && servesRequests(j.state)
}

// fail makes the server FAILED. If it already is, the first cause stands.
func (j *Judge) fail(cause Cause, reason string) {
	if j.failure.cause == CauseNone {
		j.failure = failure{cause: cause, reason: reason, at: j.watched}
	}
}

// noteSuccess restarts the stall clock and the canaries, as after a request that has succeeded. It
// leaves j.failure to the caller.
func (j *Judge) noteSuccess() {
	j.endStall()
	j.provenAt = j.watched
	j.succeededAt = j.watched
	j.gate.unserved = 0
	j.canary.failures = 0
	j.canary.hiddenWork = false
	j.canary.retest = false
	j.canary.gotError = false
	j.canary.timedOut = false
	j.canary.due = j.watched + j.limits.CanaryEvery
}
