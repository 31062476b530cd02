// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"fmt"
	"strings"
	"time"

	"github.com/hastate/hastate/instance/evidence"
	"github.com/hastate/hastate/instance/preset"
	"github.com/hastate/hastate/internal/health/usable"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Cause is the kind of evidence behind a verdict: one of a few words, for metrics.
type Cause string

// The causes. Those from CauseDecode on make a server FAILED.
const (
	// CauseNone means that nothing was found wrong with the server.
	CauseNone Cause = ""
	// CauseSilent means that the server does not respond, or has not yet.
	CauseSilent Cause = "silent"
	// CauseRefused means that its port refuses connections.
	CauseRefused Cause = "refused"
	// CauseDecode means that the engine stalled while it was generating responses.
	CauseDecode Cause = "decode"
	// CausePrefill means that the engine stalled for longer than a prompt may take.
	CausePrefill Cause = "prefill"
	// CauseCanary means that canaries got errors, or timed out in an idle engine.
	CauseCanary Cause = "canary"
	// CauseSaid means that the server itself reports failure.
	CauseSaid Cause = "said"
)

// overPrompt is in the reason of each verdict that a long prompt could also have caused. Do not
// change it: clusters have it in their history, where MayBePrompt must recognize it.
const overPrompt = "longer than a prompt may take"

// MayBePrompt reports whether the reason of a verdict, or a text that contains it, leaves open that
// the engine is only reading a long prompt.
func MayBePrompt(reason string) bool { return strings.Contains(reason, overPrompt) }

// Verdict is the decision about a server's health.
type Verdict struct {
	State pb.InstanceState
	Cause Cause
	// Reason explains the state to an operator, and is empty if there is nothing to say. It does
	// not change with each reading, so it can be logged whenever it does.
	Reason   string
	Evidence Evidence
	// Suspicion is why gates should avoid a server that has not failed.
	Suspicion evidence.Suspicion
}

// Evidence is a verdict in numbers, as of the latest reading.
type Evidence struct {
	// Steps is the engine's step counter.
	Steps uint64
	// Running is the number of requests that the engine works on.
	Running uint32
	// Queued is the number of requests that wait for it.
	Queued uint32
	// Hidden is preset.Progress.Hidden.
	Hidden bool
	// Still is how long the engine has had work and made no step, or 0 if it has no work.
	Still time.Duration
	// Limit is how long that may last, or 0 if the engine has no work.
	Limit time.Duration
	// Silent is, for CauseSilent, how long a response has been overdue, or 0 if the server never
	// gave one. For CauseCanary, it is how long nothing has shown that the engine works.
	Silent time.Duration
	// Canaries is the number of consecutive canaries that have failed.
	Canaries int
	// Looks is the number of consecutive health probes that went unanswered.
	Looks int
}

// Verdict returns the decision that follows from all observations so far.
func (j *Judge) Verdict() Verdict {
	verdict := Verdict{State: j.state, Evidence: j.numbers(), Suspicion: j.suspicion()}
	engineFailure := j.engineFailure()
	switch {
	case j.probes.refused:
		verdict.State = pb.InstanceState_INSTANCE_STATE_DOWN
		verdict.Cause = CauseRefused
		verdict.Reason = j.probes.refusedReason

	case j.state == pb.InstanceState_INSTANCE_STATE_DOWN: // it has never responded
		verdict.Cause = CauseSilent
		verdict.Reason = "no response yet"
		if j.probes.unanswered > 0 {
			verdict.Reason += ": " + j.probes.unansweredReason
		}

	case j.probes.silent >= j.limits.Looks && !j.silenceExcused():
		verdict.State = pb.InstanceState_INSTANCE_STATE_DOWN
		verdict.Cause = CauseSilent
		verdict.Reason = fmt.Sprintf("no response to %d consecutive health checks: %s",
			j.limits.Looks, j.probes.unansweredReason)
		// The next response was due one interval after the last.
		verdict.Evidence.Silent = max(j.watched-j.respondedAt-j.limits.Interval, 0)

	case j.warmingUp(): // this hides a failure that a slow first request has caused
		verdict.State = pb.InstanceState_INSTANCE_STATE_LOADING
		verdict.Reason = fmt.Sprintf("%s, and gets %v to compile kernels", usable.FirstRequest, warmUpTimeout)

	case j.failure.cause != CauseNone:
		verdict.State = pb.InstanceState_INSTANCE_STATE_FAILED
		verdict.Cause = j.failure.cause
		verdict.Reason = j.failure.reason
		if verdict.Cause == CauseCanary {
			verdict.Evidence.Silent = j.watched - j.provenAt
		}

	case engineFailure != "":
		verdict.State = pb.InstanceState_INSTANCE_STATE_FAILED
		verdict.Cause = CausePrefill
		verdict.Reason = engineFailure
		verdict.Evidence.Still = verdict.Suspicion.Stuck

	default:
		verdict.Reason = strings.Join(j.warnings(), "; ")
	}
	return verdict
}

// numbers returns the evidence that does not depend on the verdict's cause.
func (j *Judge) numbers() Evidence {
	latest := j.counters.latest
	numbers := Evidence{
		Steps:    latest.Steps,
		Running:  latest.Running,
		Queued:   latest.Queued,
		Hidden:   latest.Hidden,
		Canaries: j.canary.failures,
		Looks:    j.probes.unanswered,
	}
	if j.expectsSteps() {
		numbers.Still = j.stall.length
		numbers.Limit = j.stallLimit()
	}
	return numbers
}

// needsNoCounters reports whether the server has no counters that a setting could turn on, and a
// gate sees its work instead.
func (j *Judge) needsNoCounters() bool {
	return j.gate.reported && j.counters.readError == preset.ErrUnsupported.Error()
}

// warnings returns what an operator should know about a server that is in the state that it
// reports.
func (j *Judge) warnings() []string {
	var warnings []string

	// These come from the health probes.
	if j.stateReason != "" {
		warnings = append(warnings, j.stateReason)
	}
	if j.probes.unanswered > 1 {
		warnings = append(warnings, "no response to health checks: "+j.probes.unansweredReason)
	}
	if j.probes.reportedFailure != "" {
		warnings = append(warnings, "the model server reports failure: "+j.probes.reportedFailure)
	}
	if !servesRequests(j.state) {
		return warnings
	}

	// The others concern hang detection. A single reading that fails is not worth a warning.
	if j.counters.readError != "" && !j.counters.readErrorIsOld && j.readingIsStale() && !j.needsNoCounters() {
		if j.blind() {
			warnings = append(warnings, "hang detection relies on canaries only: "+j.counters.readError)
		} else {
			warnings = append(warnings, "hang detection is unavailable: "+j.counters.readError)
		}
	}
	if j.canary.unsupported != "" {
		warnings = append(warnings, "no canary: "+j.canary.unsupported)
	}
	if backlog := j.backlogWarning(); backlog != "" {
		warnings = append(warnings, backlog)
	}
	if j.canary.keyError != "" {
		warnings = append(warnings, "hang detection is unavailable while idle: "+j.canary.keyError)
	}
	halfStalled := j.expectsSteps() && j.stall.length >= j.stallLimit()/2
	if halfStalled && j.stall.bypassedAt == 0 {
		const format = "no progress for half of the %v stall timeout, with requests in progress"
		warnings = append(warnings, fmt.Sprintf(format, j.stallLimit()))
	}
	if engine, _ := j.stuckEngine(); engine != "" {
		warnings = append(warnings, "engine "+engine+" makes no progress")
	}
	if j.canary.failures > 0 {
		warnings = append(warnings, "a canary failed: "+j.canary.firstError)
	}
	return warnings
}
