// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"fmt"
	"strings"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Cause is the kind of evidence behind a verdict: one of a few words, for metrics.
type Cause string

// The causes. Those from CauseDecode on make a server FAILED.
const (
	// CauseNone: it stands as it says itself.
	CauseNone Cause = ""
	// CauseSilent: it does not answer, or has not yet.
	CauseSilent Cause = "silent"
	// CauseRefused: its port refuses connections.
	CauseRefused Cause = "refused"
	// CauseDecode: the steps stood still while requests were answered.
	CauseDecode Cause = "decode"
	// CausePrefill: the steps stood still for longer than a prompt may take.
	CausePrefill Cause = "prefill"
	// CauseCanary: canaries got errors, or timed out in an idle engine.
	CauseCanary Cause = "canary"
	// CauseSaid: the server says so itself.
	CauseSaid Cause = "said"
)

// overPrompt is in the reason of each verdict that a long prompt would have led to, too. It is in
// the history of clusters: another text would not be recognised there.
const overPrompt = "longer than a prompt may take"

// MayBePrompt reports whether the reason of a verdict, or a text that has it, leaves open that the
// engine reads a long prompt.
func MayBePrompt(reason string) bool { return strings.Contains(reason, overPrompt) }

// Verdict is how a server stands.
type Verdict struct {
	State pb.InstanceState
	Cause Cause
	// Reason is why, for people: empty if there is nothing to say. It does not change with each
	// reading, so that it can be written to the log when it does.
	Reason   string
	Evidence Evidence
}

// Evidence is a verdict in numbers, as of the newest reading.
type Evidence struct {
	Steps   uint64
	Running uint32
	Queued  uint32
	// Hidden is preset.Progress.Hidden.
	Hidden bool
	// Still is for how long the steps have stood still while there was work, and Limit how long
	// they may; both are 0 if there is none.
	Still, Limit time.Duration
	// Silent is for how long a server that is DOWN by CauseSilent has owed an answer, 0 if it never
	// gave one; of one that has FAILED by CauseCanary, since when nothing has shown that it works.
	Silent time.Duration
	// Canaries that have failed in a row, and Looks that went unanswered.
	Canaries, Looks int
}

// Verdict is how the server stands after all that was learnt.
func (j *Judge) Verdict() Verdict {
	v := Verdict{State: j.state, Evidence: j.evidence()}
	const down, failed = pb.InstanceState_INSTANCE_STATE_DOWN, pb.InstanceState_INSTANCE_STATE_FAILED
	switch {
	case j.refused:
		v.State = down
		v.Cause = CauseRefused
		v.Reason = j.why
	case j.state == down: // it has never answered
		v.Cause = CauseSilent
		v.Reason = "no response yet"
		if j.silent > 0 {
			v.Reason += ": " + j.silence
		}
	case j.mute >= j.limits.Looks:
		v.State = down
		v.Cause = CauseSilent
		v.Reason = fmt.Sprintf("no response to %d consecutive health checks: %s", j.limits.Looks, j.silence)
		v.Evidence.Silent = max(j.watched-j.spoke-j.limits.Interval, 0)
	case j.warming():
		v.State = pb.InstanceState_INSTANCE_STATE_LOADING
		v.Reason = fmt.Sprintf("its first request has not finished, and gets %v to compile kernels", firstSuccess)
	case j.failure.cause != CauseNone:
		v.State = failed
		v.Cause = j.failure.cause
		v.Reason = j.failure.reason
		if v.Cause == CauseCanary {
			v.Evidence.Silent = j.watched - j.proven
		}
	default:
		v.Reason = j.worry()
	}
	return v
}

func (j *Judge) evidence() Evidence {
	e := Evidence{
		Steps: j.read.Steps, Running: j.read.Running, Queued: j.read.Queued, Hidden: j.read.Hidden,
		Canaries: j.failures, Looks: j.silent,
	}
	if j.stalls() {
		e.Still = j.still
		e.Limit = j.bears()
	}
	return e
}

// worry is what people should know of a server that stands as it says.
func (j *Judge) worry() string {
	var all []string
	add := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	if j.said != "" {
		add("%s", j.said)
	}
	if j.silent > 1 {
		add("no response to health checks: %s", j.silence)
	}
	if j.claim != "" {
		add("the model server reports failure: %s", j.claim)
	}
	if !works(j.state) {
		return strings.Join(all, "; ")
	}
	// A single reading that fails is not worth a word.
	if j.unread != "" && (!j.counted || j.watched-j.readAt > MinReadings*j.limits.Interval) {
		if j.blind() {
			add("hang detection relies on canaries only: %s", j.unread)
		} else {
			add("hang detection is unavailable: %s", j.unread)
		}
	}
	if j.unable != "" {
		add("no canary: %s", j.unable)
	}
	if w := j.backlogWarning(); w != "" {
		add("%s", w)
	}
	if j.barred != "" {
		add("hang detection is unavailable while idle: %s", j.barred)
	}
	if j.stalls() && j.still >= j.bears()/2 && j.bypassed == 0 {
		add("no progress for half of the %v stall timeout, with requests in progress", j.bears())
	}
	if j.failures > 0 {
		add("a canary failed: %s", j.canaryError)
	}
	return strings.Join(all, "; ")
}
