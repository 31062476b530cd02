// SPDX-License-Identifier: Apache-2.0

package adapter_test

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestProbe: a server that freezes between two probes is found out when it is asked, and so is one
// that has more to say than that it answers.
func TestProbe(t *testing.T) {
	server := newFake()
	at, _ := serve(t, "127.0.0.1:0", server, nil)
	health := startHealth(t, "127.0.0.1:0", http.StatusOK)
	e := newEngine()
	for name, c := range map[string]struct {
		in              adapter.Instance
		freeze, unready func()
	}{
		"grpc": {
			open(t, adapter.Config{Kind: adapter.KindGRPC, Target: at}),
			func() { server.set(func(f *fake) { f.mute = true }) },
			func() { server.set(func(f *fake) { f.status.State = pb.InstanceState_INSTANCE_STATE_LOADING }) },
		},
		"http": {
			open(t, adapter.Config{
				Kind:   adapter.KindHTTP,
				Target: health.url(),
				Hooks:  adapter.Hooks{Demote: []string{"true"}},
			}),
			func() { health.code.Store(0) },
			func() { health.code.Store(http.StatusServiceUnavailable) },
		},
		"preset": {
			attach(t, e, nil),
			func() { e.set(func(e *engine) { e.hung["probe"] = true }) },
			func() { e.set(func(e *engine) { e.probe.State = pb.InstanceState_INSTANCE_STATE_LOADING }) },
		},
	} {
		probe := func(limit time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			return c.in.Probe(ctx)
		}
		if err := probe(20 * time.Second); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		c.unready()
		if err := probe(20 * time.Second); err == nil {
			t.Errorf("%s: one that is not ready passes", name)
		}
		c.freeze()
		if err := probe(50 * time.Millisecond); err == nil {
			t.Errorf("%s: one that does not answer passes", name)
		}
	}
}

// TestCanary: it finds out an engine that hangs. What says nothing of the engine is no failure.
func TestCanary(t *testing.T) {
	e := newEngine()
	in := attach(t, e, nil)
	for _, c := range []struct {
		says  error
		fails bool
	}{{nil, false}, {preset.ErrBusy, false}, {preset.ErrUnsupported, false}, {errors.New("500"), true}} {
		e.set(func(e *engine) { e.canary = c.says })
		if err := in.Canary(t.Context()); (err != nil) != c.fails {
			t.Errorf("of one that says %v: %v", c.says, err)
		}
	}
	e.set(func(e *engine) { e.hung["canary"] = true })
	if err := in.Canary(t.Context()); !errors.Is(err, context.DeadlineExceeded) { // it has its own limit
		t.Errorf("of one that hangs: %v", err)
	}
}

// TestCanary_NotTwice: a promotion right after a canary does not repeat it, while nobody serves,
// unless that has failed or something was done to the server since.
func TestCanary_NotTwice(t *testing.T) {
	for name, c := range map[string]struct {
		hook          []string
		before, after func(*engine)
		want          int
	}{
		"at once": {want: 1},
		"it failed": {
			before: func(e *engine) { e.canary = errors.New("500") },
			after:  func(e *engine) { e.canary = nil },
			want:   2,
		},
		"it fell asleep": {after: func(e *engine) { e.probe.State = warm }, want: 2},
		"with a hook":    {hook: []string{"true"}, want: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := newEngine()
				in := attach(t, e, func(cfg *adapter.Config) { cfg.Hooks.Promote = c.hook })
				if c.before != nil {
					e.set(c.before)
				}
				if err := in.Canary(t.Context()); (err != nil) != (c.before != nil) {
					t.Fatal(err)
				}
				if c.after != nil {
					e.set(c.after)
				}
				if _, err := in.Promote(t.Context(), adapter.Promotion{Epoch: 1}); err != nil {
					t.Fatal(err)
				}
				if got := e.count("canary"); got != c.want {
					t.Fatalf("%d canaries, not %d", got, c.want)
				}
			})
		})
	}
}

// TestCanary_GivenUp: an engine that hangs may count it as its work from then on. It is found out
// all the same, as one without work is.
func TestCanary_GivenUp(t *testing.T) {
	e := newEngine()
	e.hung["canary"], e.progress = true, preset.Progress{Steps: 1, Running: 1}
	in := attach(t, e, func(c *adapter.Config) { c.Stall.Prefill = time.Hour })
	w := startWatch(t, in)
	w.until(t, "ready", isState(ready))
	if in.Canary(t.Context()) == nil {
		t.Fatal("it passes")
	}
	w.until(t, "ejected", func(st adapter.Status) bool { return st.Code.Ejects() })
}
