// SPDX-License-Identifier: Apache-2.0

package server_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/testutil/memnet"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/server"
)

// These tests follow python/tests/test_instance.py. Those with whole hosts are in testcluster.

const (
	leaseTime = 10 * time.Second

	ready  = pb.InstanceState_INSTANCE_STATE_READY
	failed = pb.InstanceState_INSTANCE_STATE_FAILED
)

func TestMain(m *testing.M) {
	memnet.Install()
	m.Run()
}

// node plays a server's node. Advancing its clock is a freeze, because no timer fires meanwhile.
type node struct {
	*server.Server

	t     *testing.T
	clock clock.Fake
}

func newNode(t *testing.T, cfg server.Config) *node {
	t.Helper()
	n := &node{t: t}
	n.clock.Advance(time.Hour)
	cfg.Clock = &n.clock
	cfg.Logger = slog.New(slog.DiscardHandler)
	n.Server = server.New(cfg)
	t.Cleanup(func() { n.want(n.Close(), nil) })
	return n
}

func (n *node) promote(epoch uint64) error { return n.send(&pb.PromoteRequest{Epoch: epoch}, 0) }

// send promotes with a clock reading of some age.
func (n *node) send(req *pb.PromoteRequest, age time.Duration) error {
	req.LeaseMs = uint32(leaseTime.Milliseconds())
	req.ClockUs = n.clock.Now().Add(-age).Micros()
	_, err := n.Service().Promote(n.t.Context(), req)
	return hastate.FromStatus(err)
}

func (n *node) demote(epoch uint64) error {
	ctx, cancel := context.WithTimeout(n.t.Context(), time.Second)
	defer cancel()
	_, err := n.Service().Demote(ctx, &pb.DemoteRequest{Epoch: epoch})
	return hastate.FromStatus(err)
}

func (n *node) begin() (context.Context, *server.Lease, func()) {
	n.t.Helper()
	ctx, lease, done, err := n.Begin(n.t.Context())
	n.want(err, nil)
	n.t.Cleanup(done)
	return ctx, lease, done
}

// request runs an empty request.
func (n *node) request() error {
	_, _, done, err := n.Begin(n.t.Context())
	if err == nil {
		done()
	}
	return err
}

func (n *node) want(err, want error) {
	n.t.Helper()
	if !errors.Is(err, want) {
		n.t.Fatalf("got error %v, want %v", err, want)
	}
}

func (n *node) wantText(err error, text string) {
	n.t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		n.t.Fatalf("got error %v, want one with %q", err, text)
	}
}

func (n *node) wantState(state pb.InstanceState) {
	n.t.Helper()
	if status := n.Status(); status.GetState() != state {
		n.t.Fatalf("got status %v, want %v", status, state)
	}
}

func TestEpochs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls []string
		record := func(name string, lease *server.Lease) error {
			calls = append(calls, fmt.Sprint(name, lease.Epoch()))
			return nil
		}
		n := newNode(t, server.Config{
			OnPromote: func(_ context.Context, lease *server.Lease) error { return record("promote ", lease) },
			OnDemote:  func(lease *server.Lease) error { return record("demote ", lease) },
		})
		n.want(n.request(), server.ErrNotPrimary)
		n.want(n.demote(3), nil) // it never held that one
		n.want(n.promote(3), hastate.ErrFenced)
		n.want(n.promote(5), nil)
		n.want(n.promote(5), nil)
		_, lease, done := n.begin()
		done()
		n.want(n.promote(4), hastate.ErrFenced)
		n.want(n.demote(4), hastate.ErrFenced)
		n.want(n.promote(0), hastate.ErrInvalid)
		n.want(n.send(&pb.PromoteRequest{Epoch: 9, Group: "other"}, 0), hastate.ErrInvalid)
		n.want(lease.Check(), nil)

		n.want(n.promote(6), nil)
		n.want(lease.Check(), server.ErrNotPrimary)
		lease.Resign(nil) // an old lease cannot end the new one
		n.want(n.request(), nil)
		n.want(n.demote(6), nil)
		n.want(n.demote(6), nil)
		n.want(n.promote(6), hastate.ErrFenced)
		if want := []string{"promote 5", "demote 5", "promote 6", "demote 6"}; !slices.Equal(calls, want) {
			t.Errorf("got calls %q, want %q", calls, want)
		}
	})
}

func TestLeaseCountsFromTheClockReading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, server.Config{})
		req := &pb.PromoteRequest{Epoch: 1}
		n.wantText(n.send(req, leaseTime), "expired")
		n.wantText(n.send(req, -time.Second), "ahead")
		n.want(n.send(req, 8*time.Second), nil)
		_, lease, _ := n.begin()
		n.want(n.send(req, 9*time.Second), nil) // a delayed renewal does not shorten it
		n.clock.Advance(1800 * time.Millisecond)
		n.want(lease.Check(), nil)
		n.clock.Advance(150 * time.Millisecond) // within the allowance for the clock's rate
		n.want(lease.Check(), server.ErrNotPrimary)
	})
}

func TestFrozenPastTheLease(t *testing.T) {
	for name, noticed := range map[string]func(context.Context, *node) bool{
		"Err": func(ctx context.Context, _ *node) bool { return ctx.Err() != nil },
		"Done": func(ctx context.Context, _ *node) bool {
			select {
			case <-ctx.Done():
				return true
			default:
				return false
			}
		},
		"a new request":   func(_ context.Context, n *node) bool { return n.request() != nil },
		"after a renewal": func(ctx context.Context, n *node) bool { return n.promote(1) == nil && ctx.Err() != nil },
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newNode(t, server.Config{})
			n.want(n.promote(1), nil)
			ctx, _, _ := n.begin()
			synctest.Wait()
			n.clock.Advance(leaseTime)
			if !noticed(ctx, n) {
				t.Errorf("%s: the lease seems valid", name)
			}
		})
	}
}

func TestWhilePrimary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		causes := make(chan error, 1)
		n := newNode(t, server.Config{WhilePrimary: func(ctx context.Context, lease *server.Lease) error {
			if lease.Epoch() == 2 {
				return errors.New("no database")
			}
			<-ctx.Done()
			causes <- context.Cause(ctx)
			return nil
		}})
		n.want(n.promote(1), nil)
		synctest.Wait()
		n.clock.Advance(leaseTime) // the node has died
		n.wantText(<-causes, "expired")

		_ = n.promote(2) // the error may come before the response
		synctest.Wait()
		n.want(n.promote(2), hastate.ErrFenced)
	})
}

func TestSlowOnPromoteServesOnlyAfterARenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n *node
		started := make(chan error, 2)
		n = newNode(t, server.Config{
			OnPromote: func(ctx context.Context, _ *server.Lease) error {
				n.clock.Advance(time.Minute)
				return ctx.Err()
			},
			WhilePrimary: func(_ context.Context, lease *server.Lease) error {
				started <- lease.Check()
				return nil
			},
		})
		n.want(n.promote(1), nil)
		go func() { started <- n.request() }()
		wait.Elapse(time.Second)
		if len(started) > 0 || n.Status().GetRole() != pb.Role_ROLE_PRIMARY {
			t.Fatalf("before the renewal, %d have started, and the status is %v", len(started), n.Status())
		}
		n.want(n.promote(1), nil)
		n.want(<-started, nil)
		n.want(<-started, nil)

		n.want(n.promote(2), nil)
		n.clock.Advance(leaseTime) // no renewal comes
		n.want(n.request(), server.ErrNotPrimary)
	})
}

func TestFailingCallbacks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		promoteErr := errors.New("self-test")
		var demoteErr error
		n := newNode(t, server.Config{
			OnPromote: func(context.Context, *server.Lease) error { return promoteErr },
			OnDemote:  func(*server.Lease) error { return demoteErr },
		})
		n.wantText(n.promote(1), "self-test")
		promoteErr = nil
		n.want(n.promote(2), nil)
		demoteErr = errors.New("cannot stop")
		n.wantText(n.demote(2), "cannot stop")
		n.wantState(failed)
		demoteErr = nil
		n.want(n.demote(2), nil)
		n.wantState(ready)
	})
}

func TestDemoteWaitsForWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, server.Config{})
		n.want(n.promote(1), nil)
		ctx, _, done := n.begin()
		drained := make(chan error)
		go func() {
			_, err := n.Service().
				Demote(t.Context(), &pb.DemoteRequest{Epoch: 1, Mode: pb.DemoteMode_DEMOTE_MODE_DRAIN})
			drained <- err
		}()
		synctest.Wait()
		n.wantState(pb.InstanceState_INSTANCE_STATE_DRAINING)
		n.want(n.promote(1), nil)
		n.want(ctx.Err(), nil)
		n.want(n.request(), server.ErrDraining)
		done()
		n.want(<-drained, nil)

		n.want(n.promote(2), nil)
		ctx, _, done = n.begin()
		n.wantText(n.demote(2), "still running")
		n.wantText(context.Cause(ctx), "demoted")
		n.wantText(n.Close(), "still running")
		done()
		n.want(n.demote(2), nil)
		n.wantText(n.promote(3), "shutting down")
	})
}

func TestSlowOnDemoteCountsAsWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stopped := make(chan error)
		defer close(stopped)
		n := newNode(t, server.Config{OnDemote: func(*server.Lease) error { return <-stopped }})
		n.want(n.promote(1), nil)
		n.wantText(n.demote(1), "still running")
		if n.Status().GetInFlight() == 0 {
			t.Error("the node would take the server for stopped")
		}
	})
}

func TestProgressAndStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, server.Config{Loading: true, StallTimeout: 3 * time.Second})
		n.wantText(n.promote(1), "not ready")
		n.SetReady(nil)
		n.want(n.promote(1), nil)
		_, _, done := n.begin()
		for range 3 {
			wait.Elapse(2 * time.Second)
			n.wantState(ready)
			n.Progress()
		}
		n.SetQueued(4)
		if s := n.Status(); s.GetInFlight() != 1 || s.GetStepsTotal() != 3 || s.GetQueued() != 4 {
			t.Errorf("got status %v", s)
		}
		wait.Elapse(4 * time.Second)
		n.wantState(failed)
		done()
		n.wantState(ready)
		n.SetFailed("out of memory")
		n.wantState(failed)
	})
}

func TestModels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		results := []error{errors.New("no such file"), nil} // a third load would panic
		n := newNode(t, server.Config{
			Model: &pb.ModelRef{Name: "m", Version: "1", Digest: "sha256:1"},
			OnLoad: func(context.Context, *pb.ModelRef) error {
				err := results[0]
				results = results[1:]
				return err
			},
		})
		req := &pb.PromoteRequest{Epoch: 1, Model: &pb.ModelRef{Name: "m", Version: "2", Digest: "sha256:2"}}
		load := func() error {
			_, err := n.Service().Load(t.Context(), &pb.LoadRequest{Model: req.GetModel()})
			return err
		}
		n.wantText(n.send(req, 0), `requires "sha256:2"`)
		n.wantText(load(), "no such file")
		n.wantText(n.send(req, 0), "not ready")
		n.want(load(), nil)
		n.want(load(), nil)
		n.want(n.send(req, 0), nil)
	})
}

func TestListenAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, server.Config{})
		for _, address := range []string{"0.0.0.0:9101", ":9101", "9101"} {
			n.wantText(n.Listen(address), "loopback")
		}
		n.want(n.Listen("127.0.0.1:9101"), nil)
		n.wantText(newNode(t, server.Config{}).Listen("127.0.0.1:9101"), "in use")
	})
}

func TestImportsNoRaftOrStorage(t *testing.T) {
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", "-f", "{{with .Module}}{{.Path}}{{end}}").
		Output()
	if err != nil {
		t.Fatal(err)
	}
	for module := range strings.FieldsSeq(string(out)) {
		if module != "github.com/hastate/hastate" && !strings.Contains(module, "golang.org/") {
			t.Errorf("package server needs %s", module)
		}
	}
}

func TestManualShowsTheExample(t *testing.T) {
	page, err := os.ReadFile("../docs/go.md")
	if err != nil {
		t.Fatal(err)
	}
	example, err := os.ReadFile("../examples/notes/main.go")
	if err != nil {
		t.Fatal(err)
	}
	_, code, _ := strings.Cut(string(example), "package main")
	if !strings.Contains(string(page), code) {
		t.Error("the program in docs/go.md differs from examples/notes")
	}
}
