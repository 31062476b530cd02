// SPDX-License-Identifier: Apache-2.0

package tasks

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
)

func newList() *List { return New(slog.New(slog.DiscardHandler)) }

func untilCanceled(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func wantProblem(t *testing.T, l *List, want string) {
	t.Helper()
	synctest.Wait()
	got := strings.Join(slices.Sorted(maps.Values(l.Problems())), "\n")
	if !strings.Contains(got, want) || (got == "") != (want == "") {
		t.Errorf("problems %q, want %q", got, want)
	}
}

func TestOptional_RestartsWithoutStoppingOthers(t *testing.T) {
	for want, fail := range map[string]func() error{
		`"bucket\x1b is gone"`: func() error { return errors.New("bucket\x1b is gone") },
		"panic: bug":           func() error { panic("bug") },
		"goroutine exited": func() error {
			runtime.Goexit()
			return nil
		},
	} {
		for _, class := range []Class{NodeOptional, LeaderOptional} {
			synctest.Test(t, func(t *testing.T) {
				l, begin := newList(), time.Now()
				starts := make(chan int, 16)
				l.Add(class, "backup", func(ctx context.Context) error {
					starts <- int(time.Since(begin).Seconds())
					if len(starts) < 9 {
						return fail()
					}
					return untilCanceled(ctx)
				})
				var stopped atomic.Int32
				for _, critical := range []Class{NodeCritical, LeaderCritical} {
					l.Add(critical, "critical", func(ctx context.Context) error {
						defer stopped.Add(1)
						return untilCanceled(ctx)
					})
				}
				ctx, cancel := context.WithCancel(t.Context())
				waitNode, led := l.StartNode(ctx, func(err error) {
					t.Errorf("the node stops: %v", err)
				}), make(chan error)
				go func() { led <- l.RunLeader(ctx) }()
				wantProblem(t, l, want)
				wait.Elapse(200 * time.Second)
				wantProblem(t, l, `task "backup" failed`)
				wait.Elapse(recoveredAfter)
				wantProblem(t, l, "")
				if stopped.Load() != 0 {
					t.Error("a critical task was canceled")
				}
				cancel()
				if err := <-led; err != nil {
					t.Error(err)
				}
				waitNode()
				for _, want := range []int{0, 1, 3, 7, 15, 31, 63, 123, 183} {
					if got := <-starts; got != want {
						t.Errorf("started after %d s, want %d", got, want)
					}
				}
			})
		}
	}
}

func TestOptional_HangDelaysNoTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, release := newList(), make(chan struct{})
		var calls, terms atomic.Int32
		l.Add(LeaderOptional, "erasure", func(context.Context) error {
			calls.Add(1)
			<-release
			return nil
		})
		l.Add(LeaderCritical, "coordinator", func(ctx context.Context) error {
			terms.Add(1)
			return untilCanceled(ctx)
		})
		begin := time.Now()
		for range 3 {
			ctx, end := context.WithCancel(t.Context())
			go func() {
				synctest.Wait()
				end()
			}()
			if err := l.RunLeader(ctx); err != nil {
				t.Error(err)
			}
		}
		if time.Since(begin) != 0 || terms.Load() != 3 || calls.Load() != 1 {
			t.Errorf("%d terms took %v, with %d calls of the hung task", terms.Load(), time.Since(begin), calls.Load())
		}
		go func() { _ = l.RunLeader(t.Context()) }()
		wait.Elapse(stopTimeout)
		wantProblem(t, l, `task "erasure" does not stop`)
		close(release)
		wantProblem(t, l, "")
		if calls.Load() != 2 {
			t.Errorf("%d calls: the task did not run in the current term", calls.Load())
		}
	})
}

func TestOptional_HangDoesNotBlockShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, release := newList(), make(chan struct{})
		defer close(release)
		l.Add(NodeOptional, "audit", func(context.Context) error {
			<-release
			return nil
		})
		ctx, cancel := context.WithCancel(t.Context())
		waitNode, begin := l.StartNode(ctx, func(err error) { t.Error(err) }), time.Now()
		synctest.Wait()
		cancel()
		waitNode()
		if time.Since(begin) != stopTimeout {
			t.Errorf("shutdown took %v", time.Since(begin))
		}
	})
}

func TestCritical_ErrorIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, broken := newList(), errors.New("broken")
		l.Add(NodeCritical, "done", func(context.Context) error { return nil })
		l.Add(NodeCritical, "join", func(context.Context) error { return broken })
		l.Add(LeaderCritical, "coordinator", untilCanceled)
		l.Add(LeaderCritical, "cluster ID", func(context.Context) error { return broken })
		var got []error
		l.StartNode(t.Context(), func(err error) { got = append(got, err) })()
		err := errors.Join(append(got, l.RunLeader(t.Context()))...)
		if !errors.Is(err, broken) || err.Error() != "join: broken\ncluster ID: broken" {
			t.Errorf("got %q", err)
		}
	})
}
