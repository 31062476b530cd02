// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"cmp"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Config is what a tracker knows beforehand.
type Config struct {
	Limits
	// TrustsCanary is set if the canary is known to fit the model, because the operator wrote it.
	TrustsCanary bool
	// Replays is set if a client's request may run again to confirm a fault.
	Replays bool
	// SmallCache is set if any request may displace a conversation from the server's prompt cache.
	SmallCache bool
	// Gated is set if all clients use the gate.
	Gated bool
	// OnlyProbed is set if the user has left the server's health to its probes. Requests then excuse no
	// probe, and a stall causes no restart.
	OnlyProbed bool
	// IdleIsSet is set if the user has chosen Limits.Idle, and so vouches that no unseen request holds a
	// canary up for much longer.
	IdleIsSet bool
	// StallIsSet is set if the user has chosen Limits.Prefill or Limits.Decode.
	StallIsSet bool
}

// Baseline is what a server has shown while it was healthy. It outlives the process.
type Baseline struct {
	// CanaryPassed is set once the model has passed a canary.
	CanaryPassed bool
	// TokenTime is the time per token of its fastest sample, or 0.
	TokenTime time.Duration
	// LongestAnswered is the longest wait that has ended well, in whole seconds.
	LongestAnswered time.Duration
}

// Tracker collects the facts about one server. It is not safe for concurrent use.
type Tracker struct {
	cfg Config

	// lastTime is the latest time that the tracker was given.
	lastTime time.Time
	// now is the tracker's clock: how long the server has been observed, without the gaps in which
	// the caller was paused. All other points in time in this package are values of this clock.
	now time.Duration

	// work is the gate's latest report, and hasGate is set once there is one.
	work    evidence.Work
	hasGate bool

	baseline Baseline
	fault    fault
	proof    proof
	swap     swapping
	process
}

// process is what ends with a process of the server.
type process struct {
	// state is the latest that the server has reported, except for FAILED. It is DOWN until the
	// process has first responded.
	state pb.InstanceState
	// stateReason is the reason or the warning that came with it.
	stateReason string
	// warm is set once the process is known to have served a request.
	warm bool
	// firstSuccessAt is the first succeededAt of a request, or 0.
	firstSuccessAt time.Duration
	// progressAt is when the engine last made progress.
	progressAt time.Duration
	// succeededAt is when a client last got output, or a canary passed.
	succeededAt time.Duration
	// paused is for how long requests have waited since progressAt, at an engine with counters.
	paused time.Duration

	probes   probes
	counters counters
	clients  clients
	stall    stall
	patience patience
	// engines has the engines of a server with several, by name.
	engines map[string]*engine
	canary  canary
	samples samples
	replays replays
}

// New returns a tracker that has observed nothing.
func New(cfg Config) *Tracker {
	t := &Tracker{cfg: cfg, now: time.Nanosecond} // so that a point in time of 0 means never
	t.NewProcess()
	return t
}

// NewProcess forgets a process that has exited. A fault stands until the next one disproves it.
func (t *Tracker) NewProcess() {
	t.process = process{state: pb.InstanceState_INSTANCE_STATE_DOWN, progressAt: t.now, succeededAt: t.now}
	t.fault.noteRestart()
	t.proof.fault.noteRestart()
}

// NewModel forgets what another model has shown. baseline is what is known about the new one.
func (t *Tracker) NewModel(baseline Baseline) {
	t.baseline = baseline
	t.fault = fault{}
	t.proof = proof{}
	t.samples = samples{}
	t.replays = replays{}
}

// Baseline returns what is worth remembering about the model.
func (t *Tracker) Baseline() Baseline { return t.baseline }

// Pass advances the clock. Call it once per interval, even if there is nothing else to report: a
// longer gap counts as two intervals at most.
func (t *Tracker) Pass(now time.Time) {
	if t.lastTime.IsZero() {
		t.lastTime = now
	}
	if gap := now.Sub(t.lastTime); gap > 0 {
		t.now += min(gap, 2*t.cfg.Interval)
		t.lastTime = now
	}
}

// within reports whether a point in time, which is 0 for never, is less than d ago.
func (t *Tracker) within(at, d time.Duration) bool { return at > 0 && t.now-at < d }

// serves reports whether the engine is expected to make progress on its requests.
func (t *Tracker) serves() bool { return servesRequests(t.state) }

func servesRequests(state pb.InstanceState) bool {
	return state == pb.InstanceState_INSTANCE_STATE_READY || state == pb.InstanceState_INSTANCE_STATE_DRAINING
}

// noteProgress records that the engine works, which ends a stall.
func (t *Tracker) noteProgress() {
	t.learnPatience(t.stall)
	t.learnPause(t.paused)
	t.paused = 0
	t.stall = stall{}
	t.progressAt = t.now
	t.canary.missed = 0
}

// noteSuccess records that a client has had output, or that a canary has passed. That proves more
// than a step, which may fail or never reach a client.
func (t *Tracker) noteSuccess() {
	t.noteProgress()
	t.warm = true
	t.succeededAt = t.now
	t.firstSuccessAt = cmp.Or(t.firstSuccessAt, t.now)
	if t.work.BadAnswers < suspiciousRun { // otherwise it may be a request from before the errors
		t.fault.endErrors()
	}
}
