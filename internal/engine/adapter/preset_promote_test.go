// SPDX-License-Identifier: Apache-2.0

package adapter_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	fakeengine "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestPreset_WrongModelName(t *testing.T) {
	for _, kind := range []string{"vllm", "openai", "triton", "mlserver"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			e := fakeengine.New(fakeengine.Config{Dialect: kind})
			if err := e.Start(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(e.Kill)
			<-e.Loaded()
			w := startWatch(t, open(t, adapter.Config{
				Kind:     kind,
				Target:   e.URL(),
				Metrics:  e.MetricsURL(),
				Model:    "fake-1B",
				Killable: true,
				Timeout:  patience,
				Canary:   adapter.Canary{Interval: 50 * time.Millisecond, Blind: true},
			}))
			w.until(t, "a warning, and no failed canary", func(st adapter.Status) bool {
				return (st.State == ready || st.State == live) &&
					!strings.Contains(st.Reason, "canary failed") &&
					strings.Contains(st.Reason, `--instance-model is "fake-1B"`) &&
					strings.Contains(st.Reason, "fake-1b")
			})
		})
	}
}

// onDemand is an engine that loads a model when a request names it.
type onDemand struct{ *engine }

func (onDemand) LoadsOnDemand(context.Context) bool { return true }

func TestPreset_LoadsOnDemand(t *testing.T) {
	e := newEngine()
	e.probe.State, e.probe.Models = live, nil
	e.canary, e.silence = errors.New("no model in memory"), preset.ErrUnsupported
	in, ctx := attach(t, e, func(c *adapter.Config) { c.Server = onDemand{e} }), within(t, patience)
	w := startWatch(t, in)
	if _, err := in.Promote(ctx, adapter.Promotion{Epoch: 5}); err != nil {
		t.Fatal(err)
	}
	wantIs(t, in.Load(ctx, nil), adapter.ErrWhichModel) // which does not count against a primary
	if err := in.Demote(ctx, adapter.Demotion{
		Epoch:    5,
		Mode:     pb.DemoteMode_DEMOTE_MODE_DRAIN,
		Deadline: patience,
	}); err != nil {
		t.Fatalf("it would be killed in a switchover: %v", err)
	}

	// The steps that the target of a switchover goes through.
	if err := errors.Join(in.Load(ctx, nil), in.Probe(ctx), in.Canary(ctx)); err != nil {
		t.Fatal(err)
	}
	w.until(t, "ready", isState(ready))
	if _, err := in.Promote(ctx, adapter.Promotion{Epoch: 6}); err != nil {
		t.Fatal(err)
	}
	w.until(t, "a primary without a model", func(st adapter.Status) bool { return st.State == live && st.Epoch == 6 })

	// A model that the group names is still loaded and verified.
	_, err := in.Promote(ctx, adapter.Promotion{Epoch: 7, Model: &pb.ModelRef{Name: "n"}})
	wantIs(t, err, hastate.ErrPrecondition)
	if e.count("load n") != 1 {
		t.Error("the group's model was not loaded")
	}
}

// backlogged is an engine that queues each canary forever, even after its client has left.
type backlogged struct {
	*engine
	steps bool
}

func (b backlogged) Canary(ctx context.Context) error {
	b.set(func(e *engine) {
		if !e.progress.Hidden {
			e.progress.Queued++
		}
	})
	<-ctx.Done()
	return ctx.Err()
}

func (b backlogged) Progress(ctx context.Context) (preset.Progress, error) {
	if b.steps {
		b.set(func(e *engine) { e.progress.Steps++ })
	}
	return b.engine.Progress(ctx)
}

func TestPreset_PromoteBusy(t *testing.T) {
	const timeout = 10 * time.Second
	guessed := preset.Progress{Running: 1, Hidden: true}
	for _, tc := range []struct {
		name          string
		progress      preset.Progress
		steps, client bool
		// after is how long the server is watched first; limit is how long a promotion may take, 0
		// if it must fail.
		after, limit time.Duration
	}{
		{name: "makes steps", progress: preset.Progress{Running: 4}, steps: true, limit: 2 * time.Second},
		{name: "long prompt", progress: preset.Progress{Running: 1}, limit: 6 * time.Second},
		{name: "long prompt that blocks the counters", progress: guessed, client: true, limit: 6 * time.Second},
		{name: "hung and idle"},
		{name: "hung and idle, with blocked counters", progress: guessed},
		{name: "stalled", progress: preset.Progress{Running: 4}, after: 311 * time.Second},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := newEngine()
				e.progress = tc.progress
				var client atomic.Bool
				client.Store(tc.client)
				in := attach(t, e, func(c *adapter.Config) {
					sent := time.Now()
					c.Server = backlogged{e, tc.steps}
					c.Work = func() evidence.Work {
						if !client.Load() {
							return evidence.Work{}
						}
						return evidence.Work{Busy: true, LongestWait: time.Since(sent)}
					}
					c.Interval, c.Stall, c.Canary = 500*time.Millisecond, adapter.Stall{}, adapter.Canary{}
				})
				startWatch(t, in)
				<-within(t, tc.after+time.Second).Done()
				client.Store(false) // the gate cancels its requests when the lease ends
				for epoch := uint64(1); epoch <= 3; epoch++ {
					begun := time.Now()
					_, err := in.Promote(within(t, timeout), adapter.Promotion{Epoch: epoch})
					if took := time.Since(begun); (err == nil) != (tc.limit > 0) || err == nil && took > tc.limit {
						t.Fatalf("promotion %d ended after %v: %v", epoch, took, err)
					}
				}
				if err := in.Canary(within(t, timeout)); (err == nil) != tc.steps {
					t.Fatalf("the canary of a switchover: %v", err)
				}
			})
		})
	}
}
