// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"fmt"
	"time"

	"github.com/hastate/hastate/instance/preset"
)

// backlog tracks requests that do not finish. Times are those of Judge.watched.
type backlog struct {
	// confirming is set once a canary was sent to confirm the current stall. The engine had
	// stalledWith requests then.
	confirming  bool
	stalledWith uint32
	// bypassed is when a canary last passed beside stalled requests; 0 if none has.
	bypassed time.Duration
	// flowed is when the queue was last empty, or a request last left it.
	flowed time.Duration
	// timedOut is set if a canary sent to an idle engine timed out and nothing has succeeded since.
	timedOut bool
}

// grace is how long a canary must go unanswered to confirm a stall. The canary runs during the
// last part of the stall limit, so it does not delay a failover.
func (j *Judge) grace() time.Duration { return min(j.limits.Idle, j.bears()/2) }

// suspect reports whether a stall has lasted long enough to send that canary. It does not wait for
// the next reading, because a stalled engine may be slow to show its counters.
func (j *Judge) suspect() bool { return j.stalls() && j.watched-j.since >= j.bears()-j.grace() }

// confirmed reports whether a canary has failed, or gone unanswered, late in the current stall.
func (j *Judge) confirmed() bool {
	return j.missed >= j.since+j.bears()-j.grace() || j.running && j.watched-j.begun >= j.grace()
}

// onlyCanaryAdded reports whether the confirming canary explains how the request counts changed.
// It must not pass for a new prompt, which would extend the limit.
func (j *Judge) onlyCanaryAdded(p preset.Progress) bool {
	return j.confirming && requests(p) >= j.stalledWith && requests(p) <= j.stalledWith+1
}

// checkStall fails an engine whose steps have stood still for too long, unless it answers a canary.
func (j *Judge) checkStall(p preset.Progress) {
	canAsk := j.tries() && j.barred == ""
	if j.still < j.bears() || canAsk && !j.confirmed() || !canAsk && requests(p) <= p.Parked {
		return
	}
	j.noteSlow()
	cause, what := CauseDecode, ""
	if j.prompt {
		cause = CausePrefill
		what = ", " + overPrompt
	}
	j.fail(
		cause,
		fmt.Sprintf(
			"the engine made no progress for %v%s, with %d requests running and %d queued; step counter stuck at %d",
			j.bears(),
			what, p.Running, p.Queued, p.Steps,
		),
	)
}

// trackQueue notes whether the queue has moved between two readings.
func (j *Judge) trackQueue(last, p preset.Progress) {
	// Without a turnover counter, a shorter queue may be the only sign that a request has left.
	if p.Queued == 0 || p.Turnover == 0 && p.Queued < last.Queued {
		j.flowed = j.watched
	}
}

// overdue reports whether the server counts completed requests and none has completed for
// Limits.Prefill.
func (j *Judge) overdue() bool {
	return j.read.Completed > 0 && j.watched-j.succeeded >= j.limits.Prefill
}

// backlogWarning describes requests that do not finish in an engine that has not failed.
func (j *Judge) backlogWarning() string {
	switch {
	case !j.fresh():
		return ""
	case j.overdue() && j.watched-j.flowed >= j.limits.Prefill:
		return fmt.Sprintf("requests are queued, and none has completed for %v", j.limits.Prefill)
	case j.overdue() && j.timedOut:
		return fmt.Sprintf("canaries time out, and no request has completed for %v", j.limits.Prefill)
	case j.bypassed > 0 && j.stalls() && j.watched-j.bypassed <= j.limits.Prefill:
		return "some requests make no progress, but the engine answers canaries"
	}
	return ""
}
