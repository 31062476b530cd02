// SPDX-License-Identifier: Apache-2.0

package peers

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// scripted returns a set whose requests end with the errors sent to results.
func scripted(t *testing.T) (s *Set, results chan error, calls *int) {
	t.Helper()
	results, calls = make(chan error), new(int)
	next := func(ctx context.Context, _ string) error {
		*calls++
		select {
		case err := <-results:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	s = New(Transport{Probe: next, Report: func(ctx context.Context, node, _ string) (balance.Report, error) {
		return balance.Report{Accepting: true}, next(ctx, node)
	}})
	t.Cleanup(s.Close)
	return s, results, calls
}

// On a busy machine renewals are late, and all requests find their primary silent.
func TestCheck_CallersShareOneProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, results, calls := scripted(t)
		leaving, leave := context.WithCancel(t.Context())
		leave()
		if err := s.Check(leaving, "n1", time.Second); !errors.Is(err, context.Canceled) {
			t.Errorf("a caller that left: %v", err)
		}
		checked := make(chan error, 10)
		for range cap(checked) {
			go func() { checked <- s.Check(t.Context(), "n1", time.Second) }()
		}
		synctest.Wait()
		results <- nil
		for range cap(checked) {
			if err := <-checked; err != nil {
				t.Error(err)
			}
		}
		if *calls != 1 {
			t.Errorf("%d probes", *calls)
		}
		if !s.Alive("n1") || s.Alive("n2") {
			t.Errorf("alive: n1 %v, n2 %v", s.Alive("n1"), s.Alive("n2"))
		}
	})
}

func TestCheck_ACallersTimeoutIsNoFailedProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, results, _ := scripted(t)
		if err := s.Check(t.Context(), "n1", time.Second); !errors.Is(err, errNoResponse) {
			t.Fatal(err)
		}
		if s.Unreachable("n1") || s.Unresponsive("n1", 2*time.Second) {
			t.Error("the gate is given up too early")
		}
		if !s.Unresponsive("n1", time.Second) {
			t.Error("the gate counts as responsive")
		}
		results <- errors.New("refused")
		synctest.Wait()
		if !s.Unreachable("n1") {
			t.Error("the failure is not recorded")
		}
		wait.Elapse(failureTTL)
		if s.Unreachable("n1") {
			t.Error("the failure does not expire")
		}
	})
}

func TestPoll_KeepsTheLastResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, results, calls := scripted(t)
		for _, err := range []error{nil, context.DeadlineExceeded, syscall.ECONNREFUSED, nil} {
			s.Poll("n1", "g", time.Second, time.Second)
			results <- err
			synctest.Wait()
			s.Poll("n1", "g", time.Second, time.Second) // too early
			r, silent := s.Report("n1", "g"), s.Silent("n1", "g", time.Hour)
			if r.Accepting == errors.Is(err, syscall.ECONNREFUSED) || silent != (err != nil) {
				t.Errorf("after %v: %+v, silent %v", err, r, silent)
			}
			wait.Elapse(time.Second)
		}
		if *calls != 4 {
			t.Errorf("%d polls", *calls)
		}
	})
}

func TestPoll_SlowsDownWhileNothingChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var polls, weight int
		s := New(Transport{Report: func(context.Context, string, string) (balance.Report, error) {
			polls++
			return balance.Report{Accepting: true, Running: polls, Weight: float64(weight)}, nil
		}})
		defer s.Close()
		pollFor := func(d time.Duration, change int) int {
			polls = 0
			for range d / (time.Second / 4) {
				weight += change
				s.Poll("n1", "g", time.Second/4, 5*time.Second)
				synctest.Wait()
				wait.Elapse(time.Second / 4)
			}
			return polls
		}
		pollFor(10*time.Second, 0)
		if n := pollFor(time.Minute, 0); n != 12 {
			t.Errorf("%d polls in a minute in which only the load changes", n)
		}
		pollFor(5*time.Second, 1)
		if n := pollFor(10*time.Second, 1); n != 40 {
			t.Errorf("%d polls in 10 seconds of changes", n)
		}
	})
}

func TestSilentBeside_ALinkIsNoSilentGate(t *testing.T) {
	const timeout, dropout = 300 * time.Millisecond, 3 * time.Second
	for name, c := range map[string]struct {
		// delay returns how long a poll takes that begins at a time after the first ones.
		delay func(node string, at time.Duration) time.Duration
		want  bool
	}{
		"a slow link": {func(string, time.Duration) time.Duration { return 450 * time.Millisecond }, false},
		"a dropout, which one connection notices later": {func(node string, at time.Duration) time.Duration {
			if at < dropout {
				return dropout - at + map[string]time.Duration{"n1": time.Second}[node]
			}
			return 0
		}, false},
		"a hung host": {func(node string, _ time.Duration) time.Duration {
			return map[string]time.Duration{"n1": time.Hour}[node]
		}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now().Add(time.Second)
			s := New(Transport{Report: func(ctx context.Context, node, _ string) (balance.Report, error) {
				if time.Now().Before(start) {
					return balance.Report{}, nil
				}
				return balance.Report{}, retry.Sleep(ctx, c.delay(node, time.Since(start)))
			}})
			defer s.Close()
			got := false
			for range 500 {
				s.Poll("n1", "g", 250*time.Millisecond, 250*time.Millisecond)
				wait.Elapse(20 * time.Millisecond)
				s.Poll("n2", "g", 250*time.Millisecond, 250*time.Millisecond)
				got = got || s.SilentBeside("n1", "n2", "g", timeout)
			}
			if got != c.want {
				t.Errorf("%s: silent %v", name, got)
			}
		})
	}
}
