// SPDX-License-Identifier: Apache-2.0

package coordinate_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestSwitchover(t *testing.T) {
	cl := newCluster(t, "n1", "n2", "n3")
	cl.lead(1)
	cl.serves("n1")
	cl.log.Change("g", func(g *pb.Group) { g.Paused = true }) // an order works all the same
	tr, err := cl.c.Switchover(context.Background(), &pb.SwitchoverRequest{Group: "g", To: "n3", Reason: "new kernel"})
	if err != nil {
		t.Fatal(err)
	}
	if tr.GetTo() != "n3" ||
		tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_SWITCHOVER ||
		tr.GetReason() != "operator: new kernel" {
		t.Fatalf("transition %v", tr)
	}
	cl.serves("n3")
	if !slices.ContainsFunc(cl.server("n1").Calls(), func(c string) bool { return strings.Contains(c, "DRAIN") }) {
		t.Fatalf("n1 did not drain: %v", cl.server("n1").Calls())
	}
	for _, cmd := range cl.log.Commands() {
		if cmd.GetRelease() != nil {
			t.Fatalf("a switchover released: %v", cmd)
		}
	}
	tr, err = cl.c.Switchover(context.Background(), &pb.SwitchoverRequest{Group: "g"})
	if err != nil || tr.GetTo() != "n1" {
		t.Fatalf("without a name: %v, %v", tr, err)
	}
}

func TestSwitchoverWarmsFirst(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	cl.serves("n1")
	cl.sees("n2", pb.InstanceState_INSTANCE_STATE_WARM)
	req := &pb.SwitchoverRequest{Group: "g", To: "n2"}
	_, err := cl.c.Switchover(context.Background(), req)
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "made ready") {
		t.Fatalf("a target that cannot be woken: %v", err)
	}
	cl.server("n2").On(nil, nil, func() error { return nil })
	if _, err := cl.c.Switchover(context.Background(), req); err != nil {
		t.Fatal(err)
	}
	cl.serves("n2")
}

func TestSwitchoverRefused(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	before := cl.serves("n1")
	cl.sees("n2", pb.InstanceState_INSTANCE_STATE_FAILED)
	for to, want := range map[string]string{"n1": "already", "n2": "failed", "n9": "has no instance", "": "failed"} {
		_, err := cl.c.Switchover(context.Background(), &pb.SwitchoverRequest{Group: "g", To: to})
		sentinel := hastate.ErrPrecondition
		if to == "n9" {
			sentinel = hastate.ErrNotFound
		}
		if !errors.Is(err, sentinel) || !strings.Contains(err.Error(), want) {
			t.Errorf("to %q: %v, want %q", to, err, want)
		}
	}
	_, err := cl.c.Failover(context.Background(), &pb.FailoverRequest{Group: "g", To: "n9", Force: true})
	if !errors.Is(err, hastate.ErrNotFound) || !strings.Contains(err.Error(), "has no instance") {
		t.Errorf("failover to n9: %v", err)
	}
	if g := cl.serves("n1"); g.GetEpoch() != before.GetEpoch() {
		t.Fatal("something was changed")
	}
}

// Who names a target is told what is wrong with that one.
func TestSwitchoverRefused_TargetSilent(t *testing.T) {
	cl := newCluster(t, "n1", "n2", "n3")
	cl.lead(1)
	cl.serves("n1")
	cl.isolate("n2", true)
	_, err := cl.c.Switchover(context.Background(), &pb.SwitchoverRequest{Group: "g", To: "n2"})
	if err == nil || !strings.HasSuffix(err.Error(), "nothing was changed: n2: its node does not respond") {
		t.Error(err)
	}
}

// TestSwitchover_TargetProbed: a model server that froze a moment ago looks READY. Nothing is taken
// from the holder for it.
func TestSwitchover_TargetProbed(t *testing.T) {
	cl := newCluster(t, "n1", "n2", "n3")
	cl.lead(1)
	before := cl.serves("n1")
	cl.server("n2").FailProbe(errors.New("no answer"))
	_, err := cl.c.Switchover(t.Context(), &pb.SwitchoverRequest{Group: "g", To: "n2"})
	if !errors.Is(err, hastate.ErrPrecondition) ||
		!strings.HasSuffix(err.Error(),
			"nothing was changed: n2: its model server failed a fresh health check: no answer") {
		t.Errorf("to n2: %v", err)
	}
	if g := cl.serves("n1"); g.GetEpoch() != before.GetEpoch() {
		t.Error("n1 was made to give up")
	}
	if tr, err := cl.c.Switchover(t.Context(), &pb.SwitchoverRequest{Group: "g"}); err != nil || tr.GetTo() != "n3" {
		t.Errorf("to whoever can: %v, %v", tr, err)
	}
}

func TestSwitchoverGoesBackIfTheTargetFails(t *testing.T) {
	cl := newCluster(t, "n1", "n2", "n3")
	cl.lead(1)
	cl.serves("n1")
	cl.server("n2").On(func(context.Context) error { return errors.New("out of memory") }, nil, nil)
	_, err := cl.c.Switchover(context.Background(), &pb.SwitchoverRequest{Group: "g", To: "n2"})
	if !errors.Is(err, hastate.ErrPrecondition) ||
		!strings.Contains(err.Error(), "n1 is primary") ||
		!strings.Contains(err.Error(), "out of memory") {
		t.Fatalf("error %v", err)
	}
	cl.serves("n1")
	if k := cl.newest().GetKind(); k != pb.TransitionKind_TRANSITION_KIND_REGRANT {
		t.Fatalf("kind %v", k)
	}
}

// A pause stops what is automatic. What follows from an order is not: the group must not
// end up with nobody.
func TestSwitchoverOfAPausedGroupNeverEndsWithNobody(t *testing.T) {
	cl := newCluster(t, "n1", "n2", "n3")
	cl.lead(1)
	cl.serves("n1")
	cl.log.Change("g", func(g *pb.Group) { g.Paused = true })
	cl.server("n2").On(func(context.Context) error {
		cl.server("n1").Die()
		return errors.New("out of memory")
	}, nil, nil)
	_, err := cl.c.Switchover(context.Background(), &pb.SwitchoverRequest{Group: "g", To: "n2"})
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "n3 is primary") {
		t.Fatalf("error %v", err)
	}
	cl.serves("n3")
	if k := cl.newest().GetKind(); k != pb.TransitionKind_TRANSITION_KIND_FORCED {
		t.Fatalf("kind %v", k)
	}
}

// The target's consent is good for the handover if the holder gives up soon.
func TestSwitchoverAsksOnce(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	cl.serves("n1")
	var asked atomic.Int32
	cl.mu.Lock()
	cl.onNominate = func(string, *peerpb.NominateRequest) error {
		asked.Add(1)
		return nil
	}
	cl.mu.Unlock()
	begun := time.Now()
	if _, err := cl.c.Switchover(t.Context(), &pb.SwitchoverRequest{Group: "g", To: "n2"}); err != nil {
		t.Fatal(err)
	}
	if n := asked.Load(); n != 1 && time.Since(begun) < slow().Renew/2 {
		t.Errorf("it was asked %d times", n)
	}
	cl.serves("n2")
}

func TestSwitchoverGoesBackIfTheTargetWithdraws(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t, "n1", "n2")
		cl.lead(1)
		cl.serves("n1")
		cl.server("n1").On(nil, func(context.Context) error {
			wait.Elapse(slow().Renew) // it drains for so long that the target has to be asked again
			return nil
		}, nil)
		var asked int
		cl.mu.Lock()
		cl.onNominate = func(name string, _ *peerpb.NominateRequest) error {
			asked++
			if name == "n2" && asked > 1 {
				return errors.New("withdrawn")
			}
			return nil
		}
		cl.mu.Unlock()
		_, err := cl.c.Switchover(context.Background(), &pb.SwitchoverRequest{Group: "g", To: "n2"})
		if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "n1 is primary") {
			t.Fatalf("error %v", err)
		}
		cl.serves("n1")
	})
}

func TestSwitchoverWithAnUnreachableHolder(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	before := cl.serves("n1")
	cl.mu.Lock()
	cl.onFence = func(context.Context, string, *peerpb.FenceRequest) (*peerpb.FenceResponse, error) {
		return nil, errors.New("connection reset")
	}
	cl.mu.Unlock()
	_, err := cl.c.Switchover(context.Background(), &pb.SwitchoverRequest{Group: "g", To: "n2"})
	if !errors.Is(err, hastate.ErrOutcomeUnknown) ||
		!strings.Contains(err.Error(), "nothing was changed as far as is known") {
		t.Fatalf("error %v", err)
	}
	if g := cl.serves("n1"); g.GetEpoch() != before.GetEpoch() {
		t.Fatal("something was changed")
	}
}

// TestSwitchoverWithAHolderThatHangs: the group is not kept from the next primary
// for as long as the holder could have drained. Found by `make chaos SEED=3`.
func TestSwitchoverWithAHolderThatHangs(t *testing.T) {
	t.Parallel()
	cl := newCluster(t, "n1", "n2")
	cl.log.Change("g", func(g *pb.Group) { g.Policy = &pb.GroupPolicy{DrainMs: uint32(time.Hour.Milliseconds())} })
	cl.lead(1)
	before := cl.serves("n1")
	cl.mu.Lock()
	cl.onFence = func(ctx context.Context, name string, _ *peerpb.FenceRequest) (*peerpb.FenceResponse, error) {
		cl.isolate(name, true)
		<-ctx.Done()
		return nil, ctx.Err()
	}
	cl.mu.Unlock()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	_, err := cl.c.Switchover(ctx, &pb.SwitchoverRequest{Group: "g", To: "n2"})
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "before its lease expired") {
		t.Fatalf("error %v", err)
	}
	if g := cl.serves("n2"); g.GetEpoch() <= before.GetEpoch() {
		t.Fatalf("epoch %d after %d", g.GetEpoch(), before.GetEpoch())
	}
}

// Nor is it if the holder releases the group, and its answer is lost.
func TestSwitchoverWhoseAnswerIsLost(t *testing.T) {
	t.Parallel()
	cl := newCluster(t, "n1", "n2")
	cl.log.Change("g", func(g *pb.Group) { g.Policy = &pb.GroupPolicy{DrainMs: uint32(time.Hour.Milliseconds())} })
	cl.lead(1)
	cl.serves("n1")
	cl.mu.Lock()
	cl.onFence = func(ctx context.Context, name string, _ *peerpb.FenceRequest) (*peerpb.FenceResponse, error) {
		cl.server(name).Die()
		<-ctx.Done()
		return nil, ctx.Err()
	}
	cl.mu.Unlock()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	_, err := cl.c.Switchover(ctx, &pb.SwitchoverRequest{Group: "g", To: "n2"})
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "its response was lost") {
		t.Fatalf("error %v", err)
	}
	cl.serves("n2")
}

func TestSwitchoverWithAHolderThatDoesNotGiveUp(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	before := cl.serves("n1")
	cl.mu.Lock()
	cl.onFence = func(context.Context, string, *peerpb.FenceRequest) (*peerpb.FenceResponse, error) {
		return &peerpb.FenceResponse{Reason: "the epoch is not held here"}, nil
	}
	cl.mu.Unlock()
	_, err := cl.c.Switchover(context.Background(), &pb.SwitchoverRequest{Group: "g", To: "n2"})
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "not held here") {
		t.Fatalf("error %v", err)
	}
	if g := cl.serves("n1"); g.GetEpoch() != before.GetEpoch() {
		t.Fatal("handed over although the holder had not given up")
	}
}

func TestOneOrderAtATime(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	cl.serves("n1")
	begun, goOn := make(chan struct{}), make(chan struct{})
	cl.mu.Lock()
	cl.onFence = func(context.Context, string, *peerpb.FenceRequest) (*peerpb.FenceResponse, error) {
		close(begun)
		<-goOn
		return nil, nil
	}
	cl.mu.Unlock()
	done := make(chan error, 1)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		_, err := cl.c.Switchover(ctx, &pb.SwitchoverRequest{Group: "g", To: "n2"})
		done <- err
	}()
	<-begun
	_, err := cl.c.Failover(context.Background(), &pb.FailoverRequest{Group: "g"})
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "a switchover") {
		t.Errorf("a second order: %v", err)
	}
	// Its caller goes: the order is brought to its end nevertheless.
	cancel()
	if err := <-done; !errors.Is(err, hastate.ErrOutcomeUnknown) {
		t.Errorf("the caller that went: %v", err)
	}
	close(goOn)
	cl.serves("n2")
}

func TestFailover(t *testing.T) {
	t.Parallel()
	cl := newCluster(t, "n1", "n2", "n3")
	cl.lead(1)
	cl.serves("n1")
	cl.log.Change("g", func(g *pb.Group) { g.Paused = true })
	tr, err := cl.c.Failover(context.Background(), &pb.FailoverRequest{Group: "g", To: "n3", Reason: "it lies"})
	if err != nil {
		t.Fatal(err)
	}
	if tr.GetTo() != "n3" ||
		tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_FORCED ||
		tr.GetReason() != "operator: it lies" ||
		tr.GetDetectedBy() != "operator" {
		t.Fatalf("transition %v", tr)
	}
	cl.serves("n3")
	// A holder that is not reached: its lease is waited out.
	cl.isolate("n3", true)
	last, _ := cl.log.Group("g")
	if _, err := cl.c.Failover(context.Background(), &pb.FailoverRequest{Group: "g"}); err != nil {
		t.Fatal(err)
	}
	g := cl.serves("n1")
	if cl.log.StoredAt(g.GetEpoch()) <= cl.log.StoredAt(last.GetLastRenew()).Add(slow().Lease) {
		t.Fatal("granted before the lease had run out")
	}
}

func TestFailoverNeedsForce(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	before := cl.serves("n1")
	refuse := func(req *pb.FailoverRequest, want string) {
		t.Helper()
		req.Group = "g"
		_, err := cl.c.Failover(context.Background(), req)
		if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), want) {
			t.Fatalf("%v: %v, want %q", req, err, want)
		}
		if g := cl.serves("n1"); g.GetEpoch() != before.GetEpoch() || g.GetRevoked() {
			t.Fatal("something was changed")
		}
	}
	refuse(&pb.FailoverRequest{To: "n1"}, "already")
	cl.log.Change("g", func(g *pb.Group) { g.Held = true })
	refuse(&pb.FailoverRequest{}, "held")
	cl.log.Change("g", func(g *pb.Group) { g.Held = false })
	cl.sees("n2", pb.InstanceState_INSTANCE_STATE_WARM)
	refuse(&pb.FailoverRequest{}, "not ready")
	cl.log.Change("g", func(g *pb.Group) { g.Held = true })
	if _, err := cl.c.Failover(context.Background(), &pb.FailoverRequest{Group: "g", Force: true}); err != nil {
		t.Fatal(err)
	}
	cl.serves("n2")
}

func TestFailoverOfTheOnlyInstance(t *testing.T) {
	cl := newCluster(t, "n1")
	cl.lead(1)
	before := cl.serves("n1")
	_, err := cl.c.Failover(context.Background(), &pb.FailoverRequest{Group: "g"})
	if !errors.Is(err, hastate.ErrPrecondition) {
		t.Fatalf("without force: %v", err)
	}
	tr, err := cl.c.Failover(context.Background(), &pb.FailoverRequest{Group: "g", Force: true})
	if err != nil {
		t.Fatal(err)
	}
	if tr.GetTo() != "n1" || tr.GetEpoch() == before.GetEpoch() {
		t.Fatalf("transition %v", tr)
	}
}
