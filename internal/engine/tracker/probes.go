// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// recentIntervals is within how many intervals a healthy server responds to a probe, also if it
	// is idle and so gets fewer.
	recentIntervals = 4
	// unresponsiveIntervals is after how many intervals without any response it is unresponsive.
	unresponsiveIntervals = 6
)

// probes is what the health probes have found.
type probes struct {
	// refused is why the server's port refuses connections, or "" if it does not.
	refused string

	// respondedAt is when the server last responded to anything.
	respondedAt time.Duration
	// unanswered counts the consecutive probes without a response.
	unanswered int
	// unansweredReason is the error of the first of them.
	unansweredReason string
	// silent counts those of them since respondedAt.
	silent int
	// blocked is set if a request may be why the server does not respond. It may go on with that
	// after the client has left.
	blocked bool

	// failureReports counts the consecutive probes in which the server reported failure, without
	// progress between them.
	failureReports int
	// reportedFailure is the reason in the first report, or "" if the server reports none any more.
	reportedFailure string
	// reportedAt is when the latest report came.
	reportedAt time.Duration
}

// Probe records the result of a health probe.
func (t *Tracker) Probe(now time.Time, probe preset.Probe) {
	t.Pass(now)

	// A response that says DOWN, or gives no state, is treated like no response.
	hasState := probe.State != pb.InstanceState_INSTANCE_STATE_DOWN &&
		probe.State != pb.InstanceState_INSTANCE_STATE_UNSPECIFIED

	switch {
	case probe.Reach == preset.Refused:
		t.NewProcess()
		t.probes.refused = probe.Reason
		if probe.Reason == "" {
			t.probes.refused = "its port refuses connections"
		}
	case probe.NeedsKey && t.state != pb.InstanceState_INSTANCE_STATE_DOWN:
		// The server rejects this node's API key, which may have been rotated before the server's.
		// Its clients may still be served, so it keeps its state.
		t.noteAnsweredProbe()
		t.stateReason = probe.Reason
	case probe.Reach == preset.Silent || !hasState:
		t.noteUnansweredProbe(probe.Reason)
	case probe.State == pb.InstanceState_INSTANCE_STATE_FAILED:
		t.noteReportedFailure(probe.Reason)
	default:
		t.noteReportedState(probe)
	}
	t.evaluate()
}

func (t *Tracker) noteAnsweredProbe() {
	t.probes.refused = ""
	t.probes.unanswered = 0
	t.noteResponse()
}

func (t *Tracker) noteUnansweredProbe(reason string) {
	t.probes.refused = ""
	if t.probes.unanswered == 0 {
		t.probes.unansweredReason = reason
	}
	t.probes.unanswered++
	t.probes.silent++
}

// noteResponse records that the server has responded to anything.
func (t *Tracker) noteResponse() {
	t.probes.respondedAt = t.now
	t.probes.silent = 0
	t.probes.blocked = false
}

// noteReportedFailure records a probe in which the server says that it has failed.
func (t *Tracker) noteReportedFailure(reason string) {
	t.noteAnsweredProbe()
	if t.state == pb.InstanceState_INSTANCE_STATE_DOWN {
		t.state = pb.InstanceState_INSTANCE_STATE_LIVE // it runs, but has shown no more than that
	}

	if t.probes.reportedFailure == "" {
		t.probes.reportedFailure = reason
	}
	if t.progressAt >= t.probes.reportedAt || t.mayShedProbes() {
		t.probes.failureReports = 0
	}
	t.probes.reportedAt = t.now
	if !t.mayShedProbes() {
		t.probes.failureReports++
	}
}

// mayShedProbes reports whether a server that reports failure may only be refusing probes while it is
// full. With counters, each step would show that.
func (t *Tracker) mayShedProbes() bool {
	if t.probes.reportedFailure == "" || t.hasRecentReading() || t.work.LastFailed {
		return false
	}
	return t.work.Requests > 0 && t.now-max(t.succeededAt, t.clients.idleAt) < t.cfg.Prefill
}

// noteReportedState records a probe in which the server reports any state but FAILED.
func (t *Tracker) noteReportedState(probe preset.Probe) {
	t.noteAnsweredProbe()
	t.probes.failureReports = 0
	t.probes.reportedFailure = ""

	// If the server starts or stops serving, as when it has loaded a model or gone to sleep, an
	// earlier stall is obsolete.
	if servesRequests(probe.State) != t.serves() {
		t.stall = stall{}
		t.engines = nil
		t.noteProgress()
		t.succeededAt = t.now
		t.counters.errorIsOld = !t.counters.unsupported
	}

	t.state = probe.State
	t.stateReason = probe.Reason
	if probe.State == pb.InstanceState_INSTANCE_STATE_READY {
		t.stateReason = probe.Warning
	}
}

// silence returns for how long the server has responded to nothing.
func (t *Tracker) silence() time.Duration { return t.now - t.probes.respondedAt }

// unresponsive reports whether a server that has served responds to nothing now.
func (t *Tracker) unresponsive() bool {
	return t.serves() && t.silence() >= unresponsiveIntervals*t.cfg.Interval
}

// isFrozen reports whether the server responds to nothing, and does not compute either.
func (t *Tracker) isFrozen() bool { return t.unresponsive() && t.work.CPU == evidence.CPUIdle }

// checkBlocked notes if a request may be why the server does not respond. One that another server
// would take over counts only if there is none.
func (t *Tracker) checkBlocked() {
	lastWell := t.probes.respondedAt + recentIntervals*t.cfg.Interval
	cameBefore := func(age time.Duration) bool { return age > 0 && t.now-age <= lastWell }

	// A job that waits for another service uses no CPU either, and would be lost with the role.
	isLongFrozen := t.isFrozen() && t.silence() >= minWaitLimit

	switch {
	case isLongFrozen && !cameBefore(t.work.Unanswered) && t.canBeReplaced():
		t.probes.blocked = false // no client waits for what it began
	case t.probes.blocked:
		t.probes.blocked = !t.mayLoseItsRole()
	case cameBefore(t.work.Unanswered) || t.mayRunJob():
		t.probes.blocked = true
	case t.silence() > t.cfg.Interval && (cameBefore(t.work.Movable) || cameBefore(t.work.LongestWait)):
		t.probes.blocked = !t.work.HasReplacement()
	}
}

// mayLoseItsRole reports whether it costs nothing to count a blocked server as down.
func (t *Tracker) mayLoseItsRole() bool {
	return t.work.Requests == 0 && !t.mayRunJob() && t.canBeReplaced()
}

// canBeReplaced reports whether another server can take over, and the gate fences this one without a
// kill.
func (t *Tracker) canBeReplaced() bool { return t.cfg.Gated && t.work.HasReplacement() }

// isDown reports whether the server has missed too many probes, and no request explains that.
func (t *Tracker) isDown() bool {
	excused := t.probes.blocked && t.silence() < t.workLimit() && !t.cfg.OnlyProbed
	return t.probes.silent >= t.cfg.Probes && !excused
}
