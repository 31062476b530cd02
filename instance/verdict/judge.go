// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"time"

	"github.com/hastate/hastate/instance/evidence"
	"github.com/hastate/hastate/instance/preset"
	"github.com/hastate/hastate/internal/health/tracker"
)

// Judge collects the observations of one server. It is not safe for concurrent use.
type Judge struct{ tracker *tracker.Tracker }

// New returns a judge that has observed nothing. The limits must be valid, and have their defaults
// filled in.
func New(limits Limits) *Judge {
	return &Judge{tracker.New(tracker.Config{Limits: tracker.Limits(limits), TrustsCanary: true})}
}

// Pass advances the judge's clock. Call it once per interval, even if there is nothing else to
// report: a longer gap counts as two intervals at most.
func (j *Judge) Pass(now time.Time) { j.tracker.Pass(now) }

// Look records the result of a health probe.
func (j *Judge) Look(now time.Time, look preset.Look) { j.tracker.Probe(now, look) }

// Progress records a reading of the counters, or the error that prevented it. The first argument is
// when the reading began, and the second when it ended.
func (j *Judge) Progress(_, now time.Time, reading preset.Progress, err error) {
	j.tracker.Counters(now, reading, err)
}

// Served records what a gate sees of the server's responses. parts grows with each part of a
// response that the model has generated, which is as good as a step. busy is set while the gate
// waits for such a response or for more of it.
func (j *Judge) Served(now time.Time, parts uint64, busy bool) { j.tracker.Pulse(now, parts, busy) }

// Work is Served with all that a node knows about the server's requests.
func (j *Judge) Work(now time.Time, work evidence.Work) { j.tracker.Work(now, work) }

// WantsCanary reports whether a canary is to be sent now. An idle engine gets one when no request
// has succeeded for a while. A busy engine gets one only if it is under suspicion.
func (j *Judge) WantsCanary() bool { return j.tracker.WantsCanary() }

// CanarySent records that a canary is in flight.
func (j *Judge) CanarySent(now time.Time) { j.tracker.CanarySent(now) }

// CanaryEnded records how the canary ended. An error that matches context.DeadlineExceeded means
// that it was given up after Limits.Idle, and preset.ErrUnsupported that the server can run none.
// context.Canceled, preset.ErrBusy and preset.ErrKey prove nothing. Any other error counts as a
// failure, whatever the counters show.
func (j *Judge) CanaryEnded(now time.Time, err error) { j.tracker.CanaryEnded(now, err) }

// CanaryUnsupported records why the server can run no canary, for example from a promotion. The
// verdict shows that as a warning.
func (j *Judge) CanaryUnsupported(err error) { j.tracker.CanaryUnsupported(err) }

// Tested records the result of a canary that the judge has not sent, such as that of a promotion.
// After an error, the judge wants one of its own at once.
func (j *Judge) Tested(err error) { j.tracker.Tested(err) }

// Abandoned records that the caller has given up n canaries that the judge has not sent.
func (j *Judge) Abandoned(n uint32) { j.tracker.OtherCanaries(0, int(n)) }

// Verdict returns the decision that follows from all observations so far.
func (j *Judge) Verdict() Verdict {
	decision := j.tracker.Decision()
	return Verdict{
		State:     decision.State,
		Cause:     Cause(decision.Cause),
		Reason:    decision.Reason,
		Evidence:  Evidence(decision.Numbers),
		Suspicion: decision.Suspicion,
	}
}

// Activity says whether a canary may be waiting behind the work of clients.
type Activity struct {
	// Busy is set if the server shows work other than canaries, and has not failed.
	Busy bool
	// Advances grows whenever the engine is seen to make progress.
	Advances uint64
	// Quiet is set if the server responds, shows no such work, and nothing is wrong with it.
	Quiet bool
}

// Activity returns the server's activity. probing is the number of canaries in flight that the
// judge has not sent.
func (j *Judge) Activity(probing int) Activity {
	j.tracker.OtherCanaries(probing, 0)
	seen := j.tracker.Activity()
	return Activity{Busy: seen.Busy, Advances: seen.Advances, Quiet: seen.Quiet}
}
