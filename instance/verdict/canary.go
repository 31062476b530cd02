// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hastate/hastate/instance/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// canaries are what is known of them. Times are those of Judge.watched.
type canaries struct {
	// unable is why the server can run none; empty if it can.
	unable string
	// due is when the next one may be sent.
	due time.Duration
	// running: one is under way, since begun. foul: the engine had other work meanwhile, or
	// made a step, so that a failure proves nothing.
	running, foul bool
	begun         time.Duration
	// beside is set if the engine already had other work when the canary was sent.
	beside bool
	// stepTaken is set once a step was seen after the canary was sent.
	stepTaken bool
	// missed is when one last ended without success.
	missed time.Duration
	// erred is set if one got an error response and no request has succeeded since.
	erred bool
	// ended is when the newest one had ended. doubt is its error if it timed out; the next reading
	// of the counters says whether that counts.
	ended time.Duration
	doubt error
	// failures in a row, since the one that began at failing. hidden: meanwhile other work may have
	// been under way that nobody could see.
	failures    int
	failing     time.Duration
	hidden      bool
	canaryError string
	// barred is why the server lets no canary in; empty: it does.
	barred string
	// ghosts are canaries that were given up and that the engine may still count as its work.
	ghosts uint32
}

// retryUnsupported is the number of canary intervals after which a server that could run no canary
// is tried again. It may have another model by then.
const retryUnsupported = 30

// tries reports whether canaries are sent at all.
func (j *Judge) tries() bool { return j.unable == "" && j.limits.CanaryEvery > 0 }

// blind reports whether canaries are sent although the server does not show its work.
func (j *Judge) blind() bool { return j.limits.Blind && j.uncounted }

// again is when the next canary is due after one that proved nothing good: each has Limits.Idle to
// itself.
func (j *Judge) again() time.Duration { return max(j.watched, j.begun+j.limits.Idle) }

// fresh reports whether the newest reading of the counters is recent.
func (j *Judge) fresh() bool {
	return j.counted && j.unread == "" && j.watched-j.readAt <= MinReadings*j.limits.Interval
}

// idle reports whether the engine shows no work but abandoned canaries.
func (j *Judge) idle() bool { return j.fresh() && requests(j.read) <= j.ghosts }

// WantsCanary reports whether a canary is to be sent now. An idle engine gets one when no request
// has succeeded for a while. A busy engine gets one only if it is under suspicion: it has stalled,
// completes nothing, or has answered a canary with an error.
func (j *Judge) WantsCanary() bool {
	if j.limits.CanaryEvery <= 0 || j.running || j.doubt != nil || !works(j.state) {
		return false
	}
	if j.unable != "" && j.watched-j.ended < retryUnsupported*j.limits.CanaryEvery {
		return false
	}
	recheck := j.failure.cause != CauseNone && j.watched >= j.ended+j.limits.Idle
	switch {
	case j.unread == "" && j.suspect() && (!j.confirmed() || recheck):
		return true
	case j.state != pb.InstanceState_INSTANCE_STATE_READY:
		return false
	case j.idle() || j.blind() || j.erred:
		return j.watched >= j.due || recheck
	}
	return j.fresh() && j.still < j.limits.Idle && j.overdue() && j.watched-j.ended >= j.limits.Prefill
}

// CanarySent learns that a canary is on its way.
func (j *Judge) CanarySent(now time.Time) {
	j.Pass(now)
	j.running = true
	j.foul = false
	j.begun = j.watched
	j.beside = !j.idle() && !j.blind()
	j.stepTaken = false
	if j.suspect() && !j.confirming {
		j.confirming = true
		j.stalledWith = requests(j.read)
	}
}

// CanaryEnded learns how the canary ended. An error that matches context.DeadlineExceeded says
// that it was given up after Limits.Idle; one that matches preset.ErrUnsupported, that the
// server can run none; one that matches preset.ErrBusy or preset.ErrKey proves nothing. Any other
// error counts as a failure, whatever the counters show.
func (j *Judge) CanaryEnded(now time.Time, err error) {
	j.Pass(now)
	if !j.running {
		return // it was for a process that has ended
	}
	j.running = false
	j.ended = j.watched
	j.barred = ""
	if err != nil && !errors.Is(err, context.Canceled) {
		j.missed = j.watched
	}
	switch {
	case err == nil:
		if j.failure.cause != CauseSaid {
			j.failure = failure{}
		}
		if j.confirming && j.beside {
			j.bypassed = j.watched
		}
		j.unable = ""
		j.warm = true
		j.alive()
	case errors.Is(err, preset.ErrUnsupported):
		j.CanaryUnsupported(err)
	case errors.Is(err, preset.ErrKey):
		j.barred = err.Error()
		j.due = j.again()
	case errors.Is(err, context.Canceled), errors.Is(err, preset.ErrBusy):
		j.due = j.again()
	case !errors.Is(err, context.DeadlineExceeded):
		j.unable = ""
		j.erred = true
		j.canaryFailed(j.watched, err)
	case j.beside, j.blind() && j.foul:
		j.due = j.again()
	case j.blind():
		j.canaryFailed(j.watched, err)
	default:
		j.doubt = err
		j.timedOut = true
	}
}

// CanaryUnsupported learns why the server can run no canary, for example from a promotion. The
// verdict shows that as a warning.
func (j *Judge) CanaryUnsupported(err error) {
	j.unable = strings.TrimPrefix(err.Error(), preset.ErrUnsupported.Error()+": ")
	j.ended = j.watched
	j.failures = 0
	j.erred = false
	j.timedOut = false
	j.slow = false // no canary can end that
}

// Abandoned learns that others have given up so many canaries.
func (j *Judge) Abandoned(n uint32) { j.ghosts += n }

// settle looks with a new reading, which began when until had been watched, whether canaries
// had the engine for themselves.
func (j *Judge) settle(until time.Duration, p preset.Progress) {
	j.hidden = j.hidden || p.Hidden
	if j.running {
		j.foul = j.foul || requests(p) > j.ghosts+1
		return
	}
	if j.doubt == nil || until < j.ended {
		j.ghosts = min(j.ghosts, requests(p))
		return
	}
	err := j.doubt
	j.doubt = nil
	j.ghosts = min(j.ghosts+1, requests(p))
	if j.foul || requests(p) > j.ghosts {
		j.due = j.again()
		return
	}
	j.canaryFailed(until, err)
}

// canaryFailed counts a canary that got an error, or timed out in an idle engine; until is what
// had been watched when that was certain.
func (j *Judge) canaryFailed(until time.Duration, err error) {
	j.due = j.again()
	if j.failures == 0 {
		j.canaryError = err.Error()
		j.failing = j.begun
	}
	j.failures++
	least := j.limits.Unanswered()
	what := ""
	// Only a canary that timed out may have waited behind a prompt.
	timedOut := errors.Is(err, context.DeadlineExceeded)
	if timedOut {
		j.noteSlow()
	}
	if timedOut && j.hidden {
		least = max(least, j.limits.Prefill)
	}
	if timedOut && (j.hidden || j.blind()) {
		what = ", " + overPrompt
	}
	if j.failures < j.limits.Canaries || until-j.failing < least {
		return
	}
	while := "and no request succeeded"
	if timedOut && !j.erred {
		while = "with no other requests visible"
	}
	j.fail(
		CauseCanary,
		fmt.Sprintf("%d consecutive canaries failed %s, over at least %v%s: %s",
			j.limits.Canaries, while, least, what, j.canaryError),
	)
}
