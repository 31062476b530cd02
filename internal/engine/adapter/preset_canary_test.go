// SPDX-License-Identifier: Apache-2.0

package adapter_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	fakeengine "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestPreset_CanariesOff(t *testing.T) {
	e := newEngine()
	e.canary, e.silence = errors.New("500"), preset.ErrUnsupported
	in, ctx := attach(t, e, func(c *adapter.Config) { c.Canary.Interval = -1 }), within(t, patience)
	_, err := in.Promote(ctx, adapter.Promotion{Epoch: 5})
	err = errors.Join(err, in.Canary(ctx), in.Load(ctx, &pb.ModelRef{Name: "n"}),
		in.Demote(ctx, adapter.Demotion{Epoch: 5, Mode: pb.DemoteMode_DEMOTE_MODE_DRAIN, Deadline: patience}))
	if n := e.count("canary"); err != nil || n > 0 {
		t.Fatalf("%d canaries were sent: %v", n, err)
	}
}

func TestPreset_AClientsSuccessStandsInUnlessASpeedIsMeasured(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEngine()
		var output atomic.Uint64
		in := attach(t, e, func(c *adapter.Config) {
			c.Work = func() evidence.Work { return evidence.Work{Output: output.Add(1), Busy: true} }
		})
		startWatch(t, in)
		wait.Elapse(time.Second)

		if err := in.Canary(t.Context()); err != nil || e.count("canary") > 0 {
			t.Errorf("%d canaries were sent: %v", e.count("canary"), err)
		}
		measurer, _ := in.(interface{ SendCanary(context.Context) error })
		if err := measurer.SendCanary(t.Context()); err != nil || e.count("canary") != 1 {
			t.Errorf("%d canaries were sent for the speed: %v", e.count("canary"), err)
		}
	})
}

func TestPreset_ModelWithoutCanary(t *testing.T) {
	e := newEngine()
	e.canary, e.silence = fmt.Errorf("%w: it only transcribes", preset.ErrUnsupported), preset.ErrUnsupported
	in, ctx := attach(t, e, func(c *adapter.Config) { c.Canary.Interval = time.Hour }), within(t, patience)
	w := startWatch(t, in)
	if _, err := in.Promote(ctx, adapter.Promotion{Epoch: 5}); err != nil {
		t.Fatal(err)
	}
	w.until(t, "ready with a warning", func(st adapter.Status) bool {
		return st.State == ready && strings.Contains(st.Reason, "no canary: it only transcribes")
	})
	err := in.Demote(ctx, adapter.Demotion{Epoch: 5, Mode: pb.DemoteMode_DEMOTE_MODE_DRAIN, Deadline: patience})
	if err != nil {
		t.Fatalf("an idle server would be killed in a switchover: %v", err)
	}
}

// Each request makes a step and then fails, while the health endpoint says that all is well.
func TestPreset_EveryRequestFails(t *testing.T) {
	for kind, options := range map[string][]string{
		"vllm":     nil,
		"tgi":      nil,
		"triton":   nil,
		"mlserver": nil,
		"llamacpp": {"metrics"},
	} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			e := fakeengine.New(fakeengine.Config{Dialect: kind, Options: options})
			if err := e.Start(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(e.Kill)
			<-e.Loaded()
			w := startWatch(t, open(t, adapter.Config{
				Kind: kind, Target: e.URL(), Metrics: e.MetricsURL(), Killable: true, Timeout: patience,
				Stall:  adapter.Stall{Prefill: time.Hour, Idle: 200 * time.Millisecond},
				Canary: adapter.Canary{Interval: 50 * time.Millisecond},
			}))
			w.until(t, "canaries", func(adapter.Status) bool { return e.Requests().Finished > 1 })
			if err := e.SetFault(fakeengine.Fault{Broken: "*"}); err != nil {
				t.Fatal(err)
			}
			w.until(t, "failed", isFailed("consecutive canaries failed"))
		})
	}
}
