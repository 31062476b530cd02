// SPDX-License-Identifier: Apache-2.0

package warm

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// rig is a running Warmer whose requests end when the test says so. It needs a synctest bubble.
type rig struct {
	*Warmer
	t                     *testing.T
	results               chan error
	overloaded, noStandby atomic.Bool
	log                   bytes.Buffer

	mu      sync.Mutex
	started []string
}

// padding makes prompts long.
var padding = strings.Repeat(".", 3000)

func newRig(t *testing.T, limits Limits) *rig {
	t.Helper()
	r := &rig{t: t, results: make(chan error)}
	r.Warmer = New(Config{
		Limits: limits, Overloaded: r.overloaded.Load, Logger: slog.New(slog.NewTextHandler(&r.log, nil)),
		Successor: func(string) string { return map[bool]string{false: "n2"}[r.noStandby.Load()] },
		Send: func(ctx context.Context, _ string, req Request) error {
			r.mu.Lock()
			r.started = append(r.started, strings.ReplaceAll(gjson.GetBytes(req.Body, "prompt").Str, padding, ""))
			r.mu.Unlock()
			select {
			case err := <-r.results:
				return err
			case <-ctx.Done():
				return ctx.Err()
			}
		},
	})
	go r.Run(t.Context())
	return r
}

// offer submits long prompts. The first letter of each names its conversation.
func (r *rig) offer(turns ...string) {
	for _, turn := range turns {
		r.Offer(request("/v1/completions", `{"prompt":"`+turn[:1]+padding+turn[1:]+`"}`))
		synctest.Wait()
	}
}

func (r *rig) end(results ...error) {
	for _, err := range results {
		r.results <- err
		synctest.Wait()
	}
}

func (r *rig) expect(reason string, dropped float64, started ...string) {
	r.t.Helper()
	synctest.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	got := value(r.t, r.metrics.dropped.WithLabelValues("chat", reason))
	if got != dropped || !slices.Equal(r.started, started) {
		r.t.Errorf("started %q and dropped %v as %s, want %q and %v", r.started, got, reason, started, dropped)
	}
}

func TestWarmer_SendsNewestTurnOfEachConversation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, Limits{})
		r.Offer(request("/v1/completions", `{"prompt":"short"}`))
		r.offer("a1", "a12", "b1")
		wait.Elapse(3 * time.Second)
		r.offer("a123")
		r.end(nil)
		if lag, queued := r.metrics.lag(), value(t, r.metrics.queued); lag != 3 || queued != 1 {
			t.Errorf("the lag is %v s with %v queued, want 3 and 1", lag, queued)
		}
		r.end(nil, nil)
		r.expect(droppedSuperseded, 1, "a1", "a123", "b1")
		sent, queued := value(t, r.metrics.requests), value(t, r.metrics.queuedBytes)
		if sent != 3 || queued != 0 || r.metrics.lag() != 0 {
			t.Errorf("%v sent, %v bytes queued, lag %v", sent, queued, r.metrics.lag())
		}
	})
}

func TestWarmer_FullQueueDropsOldest(t *testing.T) {
	for _, limits := range []Limits{{Queue: 2, Concurrency: 2}, {QueueBytes: 7000, Concurrency: 2}} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, limits)
			r.offer("a", "b", "c", "d", "e")
			r.expect(droppedFull, 1, "a", "b")
			r.end(nil, nil)
			r.expect(droppedFull, 1, "a", "b", "d", "e")
		})
	}
}

func TestWarmer_OfferNeverBlocks(t *testing.T) {
	for _, limits := range []Limits{{Queue: 2}, {QueueBytes: 7000}} {
		w := New(Config{Limits: limits, Overloaded: func() bool { return false }}) // it does not run
		for range 5 {
			w.Offer(request("/v1/completions", padding))
		}
		if got := value(t, w.metrics.dropped); got != 3 {
			t.Errorf("%+v: %v dropped, want 3", limits, got)
		}
	}
}

func TestWarmer_DropsUnderLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, Limits{})
		r.offer("a", "b")
		r.overloaded.Store(true)
		r.offer("c")
		r.expect(droppedOverload, 1, "a")
		r.end(nil)
		r.expect(droppedOverload, 2, "a")
	})
}

func TestWarmer_CancelsWhenSuccessorChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, Limits{})
		r.offer("a", "b")
		r.noStandby.Store(true)
		wait.Elapse(checkInterval)
		r.expect(droppedYielded, 1, "a")
		r.expect(droppedNoStandby, 1, "a")
	})
}

func TestWarmer_HungStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, Limits{})
		r.offer("a", "b")
		wait.Elapse(maxAge)
		r.expect(droppedFailed, 1, "a")
		r.expect(droppedExpired, 1, "a")
		r.offer("c")
		r.end(errors.New("status 500"))
		r.expect(droppedFailed, 2, "a", "c")
		if log := r.log.String(); strings.Count(log, "\n") != 1 || strings.Contains(log, padding[:8]) {
			t.Errorf("want one warning without the prompt, got %.300s", log)
		}
	})
}

func TestStandby_RefusesWhileServingClients(t *testing.T) {
	var s Standby
	send := func(context.Context) error { return nil }
	first, second := s.Yield(), s.Yield()
	first()
	if err := s.Do(t.Context(), send); !errors.Is(err, ErrRefused) {
		t.Errorf("with a client: %v", err)
	}
	second()
	if err := s.Do(t.Context(), send); err != nil || s.Busy() {
		t.Errorf("without clients: %v, busy %v", err, s.Busy())
	}
}

// value returns the value of a collector's only counter or gauge.
func value(t *testing.T, c prometheus.Collector) float64 {
	t.Helper()
	registry := prometheus.NewRegistry()
	registry.MustRegister(c)
	families, err := registry.Gather()
	if err != nil || len(families) != 1 || len(families[0].GetMetric()) != 1 {
		t.Fatalf("got %v, %v", families, err)
	}
	m := families[0].GetMetric()[0]
	return m.GetCounter().GetValue() + m.GetGauge().GetValue()
}
