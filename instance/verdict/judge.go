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

// Judge learns what is seen of one server. It is for one goroutine.
type Judge struct {
	limits Limits

	// now is the newest time that it was told, watched the time until then in which somebody
	// looked.
	now     time.Time
	watched time.Duration

	// state is the newest that the server has said of itself, but for FAILED; DOWN before the
	// first word of a process. said is what it gave as the reason.
	state pb.InstanceState
	said  string
	// refused: its port refuses connections; why says how.
	refused bool
	why     string
	// silent looks in a row went unanswered, mute of them since the counters were read last;
	// silence is the evidence of the first. claims in a row said that it has
	// failed, without a step between them; claim is what the first said, empty if the newest look
	// says otherwise.
	silent, mute, claims int
	silence              string
	claim                string
	// spoke is what had been watched when the server answered anything last.
	spoke time.Duration
	// proven is what had been watched when the engine last showed that it works.
	proven time.Duration
	// succeeded is what had been watched when a request or a canary last succeeded.
	succeeded time.Duration
	// warm is set once a request or a canary is known to have succeeded in this process. Until
	// then, slow is set from the first timeout, which was at slowSince.
	warm, slow bool
	slowSince  time.Duration

	work
	backlog
	canaries
	// failure is found, and stands until the engine has shown that it works.
	failure failure
}

// failure is a verdict that was reached; the zero one is none.
type failure struct {
	cause  Cause
	reason string
}

// New returns a judge who has seen nothing. l is to be valid, with its defaults.
func New(l Limits) *Judge {
	return &Judge{limits: l, state: pb.InstanceState_INSTANCE_STATE_DOWN, canaries: canaries{due: l.CanaryEvery}}
}

// Pass lets time pass. It is to be called once an interval, whatever else is learnt: a gap
// in which nobody looked counts as two intervals at most.
func (j *Judge) Pass(now time.Time) {
	if j.now.IsZero() {
		j.now = now
	}
	if gap := now.Sub(j.now); gap > 0 {
		j.watched += min(gap, 2*j.limits.Interval)
		j.now = now
	}
}

// before is what had been watched at t, a time shortly before now; rather less than more.
func (j *Judge) before(t time.Time) time.Duration { return j.watched - max(j.now.Sub(t), 0) }

// restarted forgets what was learnt of a former process.
func (j *Judge) restarted() {
	*j = Judge{
		limits: j.limits, now: j.now, watched: j.watched, state: pb.InstanceState_INSTANCE_STATE_DOWN,
		canaries: canaries{due: j.watched + j.limits.CanaryEvery}, proven: j.watched, succeeded: j.watched,
	}
}

// Look learns the answer to a look.
func (j *Judge) Look(now time.Time, l preset.Look) {
	j.Pass(now)
	const down, failed = pb.InstanceState_INSTANCE_STATE_DOWN, pb.InstanceState_INSTANCE_STATE_FAILED
	reach := l.Reach
	if reach == preset.Answered && (l.State == down || l.State == pb.InstanceState_INSTANCE_STATE_UNSPECIFIED) {
		reach = preset.Silent // no server that answers is down
	}
	switch {
	case reach == preset.Refused:
		j.restarted()
		j.refused = true
		j.why = l.Reason
	case l.NeedsKey && j.state != down:
		// It turns this node away, not its clients: the key in the file may have changed before the
		// server's. It stands as it did.
		j.heard()
		j.said = l.Reason
	case reach == preset.Silent:
		j.refused = false
		if j.silent == 0 {
			j.silence = l.Reason
		}
		j.silent++
		j.mute++
	case l.State == failed:
		j.claimed(l.Reason)
	default:
		j.answered(l)
	}
}

// heard: the server has answered a look.
func (j *Judge) heard() {
	j.refused = false
	j.silent = 0
	j.mute = 0
	j.spoke = j.watched
}

// claimed learns that the server says that it has failed.
func (j *Judge) claimed(reason string) {
	j.heard()
	if j.state == pb.InstanceState_INSTANCE_STATE_DOWN {
		j.state = pb.InstanceState_INSTANCE_STATE_LIVE // it runs, and has shown no more
	}
	if j.claim == "" {
		j.claim = reason
	}
	j.claims++
	if j.claims >= j.limits.Looks {
		j.fail(
			CauseSaid,
			fmt.Sprintf("the model server reported failure in %d consecutive health checks: %s",
				j.limits.Looks, reason),
		)
	}
}

// answered learns how the server stands by its own word.
func (j *Judge) answered(l preset.Look) {
	j.heard()
	j.claims = 0
	j.claim = ""
	if j.failure.cause == CauseSaid {
		j.failure = failure{}
	}
	if works(l.State) != works(j.state) {
		// It has loaded a model, or went to sleep: there is no stall to go on with.
		j.failure = failure{}
		j.alive()
	}
	j.state = l.State
	j.said = l.Reason
	if l.State == pb.InstanceState_INSTANCE_STATE_READY {
		j.said = l.Warning
	}
}

// works reports whether an engine in a state is to get on with the work that it has.
func works(s pb.InstanceState) bool {
	return s == pb.InstanceState_INSTANCE_STATE_READY || s == pb.InstanceState_INSTANCE_STATE_DRAINING
}

// Tested learns how a canary ended that the judge has not sent, such as that of a promotion.
func (j *Judge) Tested(err error) {
	if err == nil {
		j.warm = true
	} else if errors.Is(err, context.DeadlineExceeded) {
		j.noteSlow()
	}
}

// noteSlow notes that a request has timed out.
func (j *Judge) noteSlow() {
	if !j.slow {
		j.slow = true
		j.slowSince = j.watched
	}
}

// warming reports whether the process may still be compiling kernels for its first request.
func (j *Judge) warming() bool {
	return !j.warm &&
		j.slow &&
		!j.erred &&
		j.failure.cause != CauseSaid &&
		works(j.state) &&
		j.watched-j.slowSince < firstSuccess
}

// fail reaches a verdict; the first one stands.
func (j *Judge) fail(c Cause, reason string) {
	if j.failure.cause == CauseNone {
		j.failure = failure{cause: c, reason: reason}
	}
}

// alive notes that the engine has shown that it works.
func (j *Judge) alive() {
	j.endStall()
	j.proven = j.watched
	j.succeeded = j.watched
	j.failures = 0
	j.hidden = false
	j.erred = false
	j.timedOut = false
	j.due = j.watched + j.limits.CanaryEvery
}
