// SPDX-License-Identifier: Apache-2.0

package instance

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/hastate/hastate/instance/evidence"
	"github.com/hastate/hastate/instance/preset"
	"github.com/hastate/hastate/instance/verdict"
	"github.com/hastate/hastate/internal/health/condition"
	"github.com/hastate/hastate/internal/health/quality"
	"github.com/hastate/hastate/internal/health/usable"
	"github.com/hastate/hastate/internal/servers"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// causeAnswers is the Status.Cause of a server that is FAILED because its answers are wrong.
const causeAnswers = "answers"

// sampler is a preset.Server whose model may generate text.
type sampler interface {
	Sample(ctx context.Context, model string) (quality.Sample, error)
}

// answers is the part of a Watch that finds wrong answers. It needs a gate, which sees those of the
// clients.
type answers struct {
	judge quality.Judge
	// sampling is set while a sample is in flight.
	sampling bool
	// alone is set if the server has had no other request since that was sent.
	alone bool
	// hasServed is set once the gate has seen output of this process.
	hasServed bool
	// failed is set once this process has failed its canaries.
	failed bool
	// unproven is set if an earlier process has, until this one has shown that it works.
	unproven bool
	// retested is set once a canary was asked for because of that.
	retested bool
	// outlasted is set once a process without counters has failed for a request that took too long.
	// The server's requests may just be that long, so later ones get more time.
	outlasted bool
}

// reasonUnproven is the evidence against a server while answers.unproven is set.
const reasonUnproven = "it was restarted because its canaries failed, and has passed none since"

// errUnproven makes the judge send its next canary at once.
var errUnproven = errors.New(reasonUnproven)

// newAnswers continues from the last Watch, which was of an earlier process.
func (a *attached) newAnswers() answers {
	last := a.lastAnswers.Load()
	if last == nil {
		interval := min(a.limits.CanaryEvery, a.limits.Idle)
		return answers{judge: quality.Judge{Interval: interval, Failures: a.limits.Canaries}}
	}
	next := *last
	next.sampling = false
	next.processExited()
	return next
}

// processExited forgets a process that no longer listens.
func (a *answers) processExited() {
	a.judge.NewProcess()
	a.hasServed = false
	a.unproven = a.unproven || a.failed
	a.failed = false
	a.retested = false
}

// trackCanaries keeps a server whose canaries have failed from counting as healthy just because it
// was restarted.
func (w *watching) trackCanaries() {
	current := w.judge.Verdict()
	if current.Cause == verdict.CauseCanary {
		w.answers.failed = true
	}
	tookTooLong := verdict.MayBePrompt(current.Reason) && w.work.LongestWait >= w.limits.Prefill
	if tookTooLong && current.Evidence.Steps == 0 {
		w.answers.outlasted = true
	}
	if current.State != pb.InstanceState_INSTANCE_STATE_READY {
		return
	}
	w.answers.failed = false

	proven := current.Suspicion.Canaries > 0 || !current.Suspicion.HasCanary || w.answers.hasServed
	if proven {
		w.answers.unproven = false
	} else if w.answers.unproven && !w.answers.retested {
		w.answers.retested = true
		w.judge.Tested(errUnproven)
	}
}

// observeAnswers records the gate's latest report. previous is the one before.
func (w *watching) observeAnswers(previous evidence.Work) {
	hasResponded := w.work.Responses != previous.Responses
	if w.work.Requests > 0 || hasResponded {
		w.answers.alone = false
	}
	if w.work.Output != previous.Output {
		w.answers.hasServed = true
	}
	if len(w.models) > 0 {
		model := w.models[0]
		w.answers.judge.Observe(w.work, model.GetName()+" "+model.GetVersion()+" "+model.GetDigest())
	}
}

// maySample reports whether the server can be asked for a sample now.
func (w *watching) maySample(state pb.InstanceState) bool {
	enabled := w.cfg.Work != nil && !w.canariesOff() && servers.Of(w.cfg.Kind).OpenAI
	ready := state == pb.InstanceState_INSTANCE_STATE_READY && len(w.models) > 0

	// A server that may sleep without a sign of it would not survive a request. One that was wrong
	// has been restarted, and so is awake.
	_, hidesSleep := w.server.(preset.Nudger)
	awake := !hidesSleep || w.answers.hasServed || w.answers.judge.Wrong() != ""
	return enabled && ready && awake && !w.answers.sampling
}

// sendSample asks the server for a sample if one is due.
func (w *watching) sendSample(ctx context.Context) {
	server, ok := w.server.(sampler)
	current := w.judge.Verdict()
	if !ok || !w.maySample(current.State) {
		return
	}

	// A canary is due as often as a sample, and is too short to slow one down.
	shown := current.Evidence.Running + current.Evidence.Queued
	idle := !w.work.Busy && (shown == 0 || (shown == 1 && w.canary))
	if !w.answers.judge.WantsSample(time.Now(), idle) || !w.lockForCanary() {
		return
	}

	w.answers.sampling = true
	w.answers.alone = idle
	model := cmp.Or(w.cfg.Model, w.models[0].GetName())
	w.wg.Go(func() {
		// It may wait in the server's queue, as the requests of clients do.
		call, cancel := context.WithTimeout(ctx, w.limits.Prefill)
		defer cancel()
		sample, err := server.Sample(call, model)
		w.checks.RUnlock()

		w.learn(ctx, func(now time.Time) {
			sample.Alone = w.answers.alone
			w.answers.sampling = false
			w.answers.judge.Sampled(now, sample, err)
			if err == nil && sample.Defect() == "" && !w.answers.unproven {
				w.judge.Tested(nil) // a later silence is no warm-up
			}
		})
	})
}

// addSuspicion adds to the status of a READY server why gates avoid it. A wrong server becomes
// FAILED, and so is restarted, only while another one can take its requests.
func (w *watching) addSuspicion(status Status) Status {
	if status.State != pb.InstanceState_INSTANCE_STATE_READY {
		return status
	}
	wrong := w.answers.judge.Wrong()
	if wrong == "" && w.answers.unproven {
		wrong = reasonUnproven
	}
	status.Suspicion.Wrong = wrong
	status.Suspicion.ShouldYield = w.work.ShouldYield
	status.Suspicion.Slowed = w.answers.judge.Slowed()
	status.Suspicion.TokenTime = w.answers.judge.LoadedTokenTime()

	switch {
	case w.answers.judge.NeedsRestart() && w.work.HasReplacement():
		status.State = pb.InstanceState_INSTANCE_STATE_FAILED
		status.Cause = causeAnswers
		status.Code = condition.WrongAnswers
		status.Reason = usable.WrongPrefix + wrong
	case wrong != "":
		status.Code = condition.WrongAnswers
		if strings.HasSuffix(wrong, usable.Uncured) {
			status.Code = condition.StillWrong
		}
		status.Reason = usable.WrongPrefix + wrong
	case w.work.Stalled:
		status.Code = condition.Stalled
		status.Reason = text(usable.StalledPrefix + cmp.Or(status.Reason, "its requests get no output"))
	}
	return status
}
