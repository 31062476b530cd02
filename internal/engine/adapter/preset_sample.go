// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"cmp"
	"context"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// sampler is a preset.Server whose model may generate text.
type sampler interface {
	Sample(ctx context.Context, model string) (evidence.Sample, error)
}

// modelToSample returns the model that the next sample is for.
func (w *watching) modelToSample() string {
	if len(w.models) == 0 {
		return w.tracker.ModelToSample()
	}
	return cmp.Or(w.cfg.Model, w.models[0].GetName())
}

// maySample reports whether the server can be asked for a sample now. That needs a gate, which sees
// the answers of the clients.
func (w *watching) maySample() bool {
	hasModel := len(w.models) > 0 || w.tracker.ModelToSample() != ""
	enabled := w.cfg.Work != nil && kinds.Of(w.cfg.Kind).OpenAI && hasModel

	// A server that may sleep without a sign of it would not survive a request. One with a fault has
	// been restarted, and so is awake.
	_, hidesSleep := w.server.(preset.Nudger)
	return enabled && !w.sampling && (!hidesSleep || w.tracker.Served() || w.tracker.Decision().Suspicion.Wrong != "")
}

// sendSample asks the server for a sample if one is due.
func (w *watching) sendSample(ctx context.Context) {
	server, ok := w.server.(sampler)
	if !ok || !w.tracker.WantsSample() || !w.maySample() || !w.lockForCanary() {
		return
	}

	w.sampling = true
	model := w.modelToSample()
	w.tracker.SampleSent(time.Now())
	w.wg.Go(func() {
		// It may wait in the server's queue, as the requests of clients do.
		call, cancel := context.WithTimeout(ctx, w.limits.Prefill)
		defer cancel()
		sample, err := server.Sample(call, model)
		w.checks.RUnlock()

		w.learn(ctx, func(now time.Time) {
			w.sampling = false
			w.tracker.SampleEnded(now, sample, err)
			w.unloadWrongModel(ctx)
		})
	})
}

// sendReplay has a client's request run again if the tracker wants that.
func (w *watching) sendReplay(ctx context.Context) {
	if !w.lockForCanary() {
		return
	}
	request := w.tracker.RequestToReplay(time.Now())
	if request == nil {
		w.checks.RUnlock()
		return
	}
	w.wg.Go(func() {
		defect := request.Replay(ctx)
		w.checks.RUnlock()
		w.learn(ctx, func(now time.Time) { w.tracker.ReplayEnded(now, defect) })
	})
}

// unloadWrongModel has a server that swaps its models unload one whose answers are wrong, if that is due.
func (w *watching) unloadWrongModel(ctx context.Context) {
	model := w.tracker.TakeModelToUnload()
	if model == "" {
		return
	}

	w.cfg.Logger.Warn("unloading a model that gives wrong answers", "model", model)
	w.wg.Go(func() {
		// The server first finishes the model's requests.
		call, cancel := context.WithTimeout(ctx, w.limits.Prefill)
		defer cancel()
		if err := w.server.Unload(call, &pb.ModelRef{Name: model}); err != nil {
			w.cfg.Logger.Warn("cannot unload the model", "model", model, "error", err)
		}
	})
}
