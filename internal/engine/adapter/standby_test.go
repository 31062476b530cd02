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
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/status/condition"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestStandby_Validate(t *testing.T) {
	for _, c := range []struct {
		kind     string
		mode     adapter.Standby
		killable bool
		want     string
	}{
		{"ollama", "hot", false, ""},
		{"vllm", "sleep", false, ""},
		{"sglang", "sleep", true, ""},
		{"ollama", "cold", true, ""},
		{"sglang", "sleep", false, "does not report that it is asleep"},
		{"llamacpp", "sleep", true, "kind llamacpp cannot be put to sleep"},
		{"http", "sleep", true, "kind http cannot be put to sleep"},
		{"vllm", "cold", false, "needs the model server's command"},
		{"vllm", "warm", true, `unknown standby mode "warm"`},
	} {
		err := adapter.Config{
			Kind:     c.kind,
			Target:   "http://127.0.0.1:8000",
			Fence:    adapter.FenceGate,
			Standby:  c.mode,
			Killable: c.killable,
		}.Validate()
		if (err == nil) != (c.want == "") ||
			err != nil && (!errors.Is(err, hastate.ErrInvalid) || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

// sleeper is an engine that takes a minute to fall asleep, and looks READY until it has.
type sleeper struct {
	*engine
	refusal error
}

func (s sleeper) Sleep(ctx context.Context) error {
	if s.refusal != nil {
		return s.refusal
	}
	s.set(func(e *engine) { e.calls = nil })
	err := retry.Sleep(ctx, time.Minute)
	if s.count("probe") > 0 {
		return errors.New("a health check reached the engine while it released its memory")
	}
	s.set(func(e *engine) { e.probe.State = warm })
	return err
}

// watchSleeper opens a sleeper in standby mode sleep. last returns its newest status.
func watchSleeper(t *testing.T, s sleeper) (in adapter.Instance, last func() adapter.Status) {
	t.Helper()
	in, err := adapter.Open(adapter.Config{Kind: "fake", Target: "fake:1", Server: s, Standby: adapter.StandbySleep})
	if err != nil {
		t.Fatal(err)
	}
	var status atomic.Pointer[adapter.Status]
	go func() { _ = in.Watch(t.Context(), func(st adapter.Status) { status.Store(&st) }) }()
	wait.Elapse(time.Second)
	return in, func() adapter.Status {
		wait.Elapse(time.Second)
		return *status.Load()
	}
}

func TestStandby_SleepIsNotDisturbed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := sleeper{engine: newEngine()}
		in, last := watchSleeper(t, s)
		if err := in.(adapter.Suspender).Suspend(t.Context()); err != nil {
			t.Fatal(err)
		}
		wait.Elapse(10 * time.Minute)
		st := last()
		if st.State != warm || st.Reason != adapter.ReasonAsleep || s.count("canary")+s.count("wake") > 0 {
			t.Fatalf("%+v after %d canaries and %d wake-ups", st, s.count("canary"), s.count("wake"))
		}
		if err := in.Load(t.Context(), nil); err != nil || last().State != ready {
			t.Fatalf("wake-up: %v, %+v", err, last())
		}
		wait.Elapse(time.Minute)
		if s.count("canary") == 0 {
			t.Error("canaries did not resume")
		}
	})
}

func TestStandby_RefusedSleepIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in, last := watchSleeper(t, sleeper{engine: newEngine(), refusal: errors.New("sleep mode is off")})
		err := in.(adapter.Suspender).Suspend(t.Context())
		st := last()
		if err == nil || st.State != ready || !strings.Contains(st.Reason, "stays awake: sleep mode is off") {
			t.Fatalf("got %v, %+v", err, st)
		}
	})
}

// An election waits for a standby to wake only if its record shows that it is suspended.
func TestSuspended_WithoutACode(t *testing.T) {
	record := &pb.Instance{State: pb.InstanceState_INSTANCE_STATE_WARM}
	if got := adapter.Suspended(record); got != adapter.StandbyCold {
		t.Errorf("below feature level 4: %q", got)
	}
	record.Code = condition.None.Field()
	if got := adapter.Suspended(record); got != "" {
		t.Errorf("with an empty code: %q", got)
	}
}
