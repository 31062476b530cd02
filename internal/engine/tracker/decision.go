// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"fmt"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The kinds of evidence for a server that is DOWN or FAILED, for metrics.
const (
	// CauseSilent means that the server does not respond, or has not yet.
	CauseSilent = "silent"
	// CauseRefused means that its port refuses connections.
	CauseRefused = "refused"
	// CauseDecode means that the engine stalled while it was generating responses.
	CauseDecode = "decode"
	// CausePrefill means that the engine stalled for longer than a prompt may take.
	CausePrefill = "prefill"
	// CauseCanary means that canaries got errors, or timed out in an idle engine.
	CauseCanary = "canary"
	// CauseSaid means that the server itself reports failure.
	CauseSaid = "said"
	// CauseAnswers means that its answers are wrong or slow.
	CauseAnswers = "answers"
)

// overPrompt is in the reason of a stall that a long prompt could have caused.
const overPrompt = "longer than a prompt may take"

// ReasonStalled is the reason of a server that is ejected for a stall.
const ReasonStalled = "stalled: its requests get no output"

// Decision is the tracker's answer.
type Decision struct {
	// State is FAILED if the server needs a restart.
	State pb.InstanceState
	// Code says why it does, or why it is ejected.
	Code  condition.Code
	Cause string
	// Reason explains the decision to an operator, and is empty if there is nothing to say. It does
	// not change with each reading, so it can be logged whenever it does.
	Reason string
	// Suspicion is the decision as the gate reads it.
	Suspicion evidence.Suspicion
	Numbers   Numbers
}

// Numbers are the facts behind a decision, as of the latest reading.
type Numbers struct {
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
	// Probes is the number of consecutive health probes that went unanswered.
	Probes int
}

// Decision returns what follows from all facts so far.
func (t *Tracker) Decision() Decision {
	decision := Decision{State: t.state, Suspicion: t.suspicion(), Numbers: t.numbers()}
	if cause, reason := t.whyDown(); cause != "" {
		decision.State = pb.InstanceState_INSTANCE_STATE_DOWN
		decision.Cause = cause
		decision.Reason = reason
		if t.state != pb.InstanceState_INSTANCE_STATE_DOWN { // a response was due one interval after the last
			decision.Numbers.Silent = max(t.silence()-t.cfg.Interval, 0)
		}
		return decision
	}

	if code, cause, reason := t.whyRestart(); cause != "" {
		decision.State = pb.InstanceState_INSTANCE_STATE_FAILED
		decision.Code = code
		decision.Cause = cause
		decision.Reason = reason
		if cause == CauseCanary {
			decision.Numbers.Silent = t.now - t.succeededAt
		}
		return decision
	}

	if t.warmsUp() {
		decision.State = pb.InstanceState_INSTANCE_STATE_LOADING
		decision.Code = condition.WarmingUp
		decision.Reason = fmt.Sprintf("its first request has not finished, and gets %v to compile kernels", WorkTime)
		return decision
	}

	if t.state == pb.InstanceState_INSTANCE_STATE_READY {
		decision.Code, decision.Reason = t.whyEjected()
	}
	if decision.Code == condition.None {
		decision.Reason = strings.Join(t.warnings(), "; ")
	}
	return decision
}

// whyDown returns why the server is DOWN. cause is "" if it is not.
func (t *Tracker) whyDown() (cause, reason string) {
	probes := t.probes
	neverResponded := t.state == pb.InstanceState_INSTANCE_STATE_DOWN
	switch {
	case probes.refused != "":
		return CauseRefused, probes.refused
	case neverResponded && probes.unanswered > 0:
		return CauseSilent, "no response yet: " + probes.unansweredReason
	case neverResponded:
		return CauseSilent, "no response yet"
	case t.isDown():
		const format = "no response to %d consecutive health checks: %s"
		return CauseSilent, fmt.Sprintf(format, t.cfg.Probes, probes.unansweredReason)
	}
	return "", ""
}

// whyRestart returns why the server is FAILED. cause is "" if it is not.
func (t *Tracker) whyRestart() (code condition.Code, cause, reason string) {
	if t.probes.failureReports >= t.cfg.Probes && t.probes.reportedAt > t.progressAt {
		const format = "the model server reported failure in %d consecutive health checks: %s"
		return condition.Errors, CauseSaid, fmt.Sprintf(format, t.cfg.Probes, t.probes.reportedFailure)
	}
	if !t.serves() {
		return condition.None, "", ""
	}

	engine, _ := t.stalledEngine(func(s stall) bool { return s.restart })
	switch {
	case t.stall.restart:
		return t.describeStall()
	case engine != "":
		reason := fmt.Sprintf("engine %s made no progress for %v, %s", engine, t.cfg.Prefill, overPrompt)
		return condition.StalledInPrompt, CausePrefill, reason
	case t.proofNeedsRestart():
		return t.proof.fault.code, CauseAnswers, t.proof.fault.reason
	case !t.faultNeedsRestart():
		return condition.None, "", ""
	case t.fault.code == condition.Errors:
		const format = "%d consecutive canaries failed and no request succeeded: %s"
		return condition.Errors, CauseCanary, fmt.Sprintf(format, t.cfg.Canaries, t.fault.reason)
	}
	code, reason = t.describeFault()
	return code, CauseAnswers, reason
}

// describeStall is whyRestart for a stall.
func (t *Tracker) describeStall() (code condition.Code, cause, reason string) {
	limit := t.stall.limit
	switch {
	case t.stall.beganIdle:
		const format = "%d consecutive canaries failed with no other requests visible, over at least %v: %s"
		return condition.Stalled, CauseCanary, fmt.Sprintf(format, t.cfg.Canaries, limit, t.canary.missedError)
	case t.stall.inPrompt:
		const format = "the engine made no progress for %v, %s: if it can take that long, raise --instance-stall-prefill"
		return condition.StalledInPrompt, CausePrefill, fmt.Sprintf(format, limit, overPrompt)
	}
	const format = "the engine made no progress for %v while generating tokens; step counter stuck at %d"
	return condition.Stalled, CauseDecode, fmt.Sprintf(format, limit, t.counters.latest.Steps)
}

// whyEjected returns why the server is ejected, or condition.None.
func (t *Tracker) whyEjected() (condition.Code, string) {
	engine, _ := t.ejectedEngine()
	switch {
	case t.fault.code != condition.None:
		return t.describeFault()
	case t.isDisproved():
		return t.proof.fault.code, t.proof.fault.reason
	case t.unresponsive() && (t.stalled() || t.silence() >= t.waitLimit()):
		return condition.Stalled, "stalled: it responds to nothing"
	case t.stalled():
		return condition.Stalled, ReasonStalled
	case engine != "":
		return condition.Stalled, "stalled: engine " + engine + " makes no progress"
	}
	return condition.None, ""
}

// stalled reports whether a stall ejects the server. A first request may compile kernels or load the
// model, so the counters and the CPU prove nothing until it has ended.
func (t *Tracker) stalled() bool {
	return t.stall.ejected && (t.warm || (!t.countsSteps() && t.stall.length() >= t.waitLimit()))
}

// describeFault returns the code and the reason of the fault.
func (t *Tracker) describeFault() (condition.Code, string) {
	code := t.fault.code
	reason := t.fault.describe()
	switch {
	case code == condition.Errors:
		return code, "a canary failed: " + reason
	case code == condition.Slow:
		return code, "slow: " + reason
	case t.fault.isUncured():
		return condition.StillWrong, "wrong answers: " + reason
	}
	return code, "wrong answers: " + reason
}

func (t *Tracker) suspicion() evidence.Suspicion {
	if !t.serves() {
		return evidence.Suspicion{}
	}
	suspicion := evidence.Suspicion{
		Doubtful:   t.isDoubtful(),
		Stuck:      t.briefStall(),
		PromptTime: t.promptTime(),
		Slowdown:   t.slowdown(),
		PartlyIdle: t.counters.latest.Queued > 0 && t.hasIdleEngine(),
		Slowed:     t.fault.code == condition.Slow,
		Wrong:      t.fault.describe(),
		Unreliable: t.whyUnreliable(),
		Failing:    judgeErrors(t.work.Errors),
		Streaks:    t.work.Streaks,

		LongestAnswered: t.baseline.LongestAnswered,
	}
	if suspicion.Wrong == "" && t.isDisproved() {
		suspicion.Wrong = t.proof.fault.reason
	}

	_, stall := t.ejectedEngine()
	if t.stalled() {
		stall = t.stall
	}
	suspicion.Brief = suspicion.Stuck > 0 && !stall.ejected
	if stall.ejected {
		suspicion.Stuck = t.now - stall.since
		suspicion.ShouldYield = t.work.ShouldYield && !t.mayRunJob()
	}
	return suspicion
}

func (t *Tracker) numbers() Numbers {
	latest := t.counters.latest
	numbers := Numbers{
		Steps:    latest.Steps,
		Running:  latest.Running,
		Queued:   latest.Queued,
		Hidden:   latest.Hidden,
		Canaries: t.canary.missed,
		Probes:   t.probes.unanswered,
	}
	if t.fault.code == condition.Errors {
		numbers.Canaries += t.fault.count
	}

	_, engineStall := t.ejectedEngine()
	if waited := max(t.longestWait(), t.stall.length(), engineStall.length()); waited > 0 && t.serves() {
		numbers.Still = waited
		numbers.Limit = t.restartLimit()
	}
	return numbers
}

// warnings returns what an operator should know about a server that is in the state that it reports.
func (t *Tracker) warnings() []string {
	var warnings []string
	if t.stateReason != "" {
		warnings = append(warnings, t.stateReason)
	}
	if t.probes.unanswered > 1 {
		warnings = append(warnings, "no response to health checks: "+t.probes.unansweredReason)
	}
	if t.probes.reportedFailure != "" {
		warnings = append(warnings, "the model server reports failure: "+t.probes.reportedFailure)
	}
	if !t.serves() {
		return warnings
	}

	if warning := t.countersWarning(); warning != "" {
		warnings = append(warnings, warning)
	}
	if t.crawls() {
		const format = "the engine crawls: at least %d requests wait, none has ended for %v, and a step takes over %v"
		warnings = append(warnings, fmt.Sprintf(format, longQueue, crawlTime, crawlStep))
	}
	if t.canary.unsupported != "" {
		warnings = append(warnings, "no canary: "+t.canary.unsupported)
	}
	if t.canary.keyError != "" {
		warnings = append(warnings, "hang detection is unavailable while idle: "+t.canary.keyError)
	}
	return warnings
}

// countersWarning says why the counters cannot be read. A single reading that fails is not worth a
// warning. Nor is a server that has none to turn on, if a gate sees its work instead.
func (t *Tracker) countersWarning() string {
	err := t.counters.readError
	hasNone := err == preset.ErrUnsupported //nolint:errorlint // a wrapped one names the setting that is missing
	switch {
	case err == nil || t.counters.errorIsOld || !t.readingIsStale() || (hasNone && t.hasGate):
		return ""
	case t.cfg.Blind && t.counters.unsupported:
		return "hang detection relies on canaries only: " + err.Error()
	}
	return "hang detection is unavailable: " + err.Error()
}

// Activity is what a promotion needs to know for its canary.
type Activity struct {
	// Busy is set if the server shows work other than canaries, and has not failed.
	Busy bool
	// Advances grows whenever the engine is seen to make progress.
	Advances uint64
	// Quiet is set if the server responds, shows no such work, and nothing is wrong with it.
	Quiet bool
	// JustServed is set if a client has had output so recently that a canary would add nothing, or
	// would displace its conversation.
	JustServed bool
	// CanaryCounts is set if an error response to a canary would say something about the server.
	CanaryCounts bool
}

// Activity returns the server's activity.
func (t *Tracker) Activity() Activity {
	hasWork := t.shownClients() > 0
	if latest := t.counters.latest; latest.Hidden && requests(latest) == 1 {
		// For an engine that shows no counters during a step, a count of one may be only a guess. A hung
		// idle engine looks the same, so trust it only if a gate has seen a request.
		hasWork = t.clients.requestAt >= t.progressAt
	}
	return Activity{
		Busy:     hasWork && t.mayWork(),
		Advances: t.counters.advances,
		Quiet:    !hasWork && t.isWell() && t.stall.since == 0 && t.probes.unanswered == 0,

		JustServed:   (t.within(t.clients.outputAt, t.cfg.Interval) || t.protectsCache()) && t.isWell(),
		CanaryCounts: t.canaryCounts(),
	}
}

// mayWork reports whether the server is READY, and at most has a stall that a long prompt could explain.
func (t *Tracker) mayWork() bool {
	hasFault := t.fault.code != condition.None || t.isDisproved()
	broken := t.stall.restart || hasFault || t.isDown() || t.probes.reportedFailure != ""
	return t.state == pb.InstanceState_INSTANCE_STATE_READY && !broken
}

// isWell reports whether the server is READY, and nothing speaks against it.
func (t *Tracker) isWell() bool {
	engine, _ := t.ejectedEngine()
	return t.mayWork() && !t.stall.ejected && engine == ""
}
