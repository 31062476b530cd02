// SPDX-License-Identifier: Apache-2.0

package coordinate_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/coordinate"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestFirstPrimaryAndFailovers(t *testing.T) {
	t.Parallel()
	cl := newCluster(t, "n1", "n2", "n3")
	cl.lead(1)
	cl.serves("n1")
	if tr := cl.newest(); tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_INITIAL || tr.GetDetectedBy() != "leader" {
		t.Fatalf("first transition %v", tr)
	}
	// Its process dies: the holder releases, the next is promoted.
	cl.server("n1").Die()
	cl.serves("n2")
	tr := cl.newest()
	if tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_FAILOVER ||
		tr.GetFrom() != "n1" ||
		tr.GetDetectedBy() != "n1" {
		t.Fatalf("transition %v", tr)
	}
	// The host is lost without a word: its lease runs out.
	lost, _ := cl.log.Group("g")
	cl.isolate("n2", true)
	g := cl.serves("n3")
	if tr := cl.newest(); tr.GetReason() != "lease expired: node n2 does not respond" ||
		tr.GetDetectMs() < uint64(slow().Lease.Milliseconds()) {
		t.Fatalf("transition %v", tr)
	}
	if cl.log.StoredAt(g.GetEpoch()) <= cl.log.StoredAt(lost.GetLastRenew()).Add(slow().Lease) {
		t.Fatal("granted before the lease had run out")
	}
}

func TestPromotionFailureTriesTheNext(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.server("n1").On(func(context.Context) error { return errors.New("out of memory") }, nil, nil)
	cl.lead(1)
	cl.serves("n2")
	h := cl.log.History("g", 5)
	if len(h) != 2 || h[1].GetTo() != "n1" || h[1].GetOutcome() != pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED {
		t.Fatalf("history %v", h)
	}
}

// TestFirstPrimary_LoadsLong: a group whose model takes longer to load than a leader waits for a
// candidate gets its first primary.
func TestFirstPrimary_LoadsLong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t, "n1", "n2")
		cl.log.Change("g", func(g *pb.Group) { g.Policy = &pb.GroupPolicy{PromoteTimeoutMs: 100} })
		for _, name := range []string{"n1", "n2"} {
			cl.server(name).OnLoad(func(ctx context.Context) error {
				select {
				case <-time.After(time.Second):
					return nil
				case <-ctx.Done():
					return ctx.Err()
				}
			})
			cl.sees(name, pb.InstanceState_INSTANCE_STATE_LIVE)
		}
		cl.lead(1)
		cl.serves("")
	})
}

// TestHeldWhileNobodyServes: promotions that fail count towards the hold. That must not leave the
// group to who was tried last.
func TestHeldWhileNobodyServes(t *testing.T) {
	t.Parallel()
	cl := newCluster(t, "n1", "n2", "n3")
	cl.log.Change("g", func(g *pb.Group) { g.Policy = &pb.GroupPolicy{MaxFailovers: 2} })
	cl.lead(1)
	cl.serves("n1")
	var tries atomic.Int32
	cl.server("n2").On(func(context.Context) error {
		if tries.Add(1) == 1 {
			return errors.New("its hook is not there yet")
		}
		return nil
	}, nil, nil)
	cl.server("n3").On(func(context.Context) error { return errors.New("its hook is broken") }, nil, nil)
	cl.server("n1").Die()
	if g := cl.serves("n2"); !g.GetHeld() {
		t.Errorf("it was never held, which shows nothing: %v", cl.log.History("g", 10))
	}
}

func TestNobodyThenSomebody(t *testing.T) {
	cl := newCluster(t, "n1")
	cl.sees("n1", pb.InstanceState_INSTANCE_STATE_LOADING)
	cl.lead(1)
	cl.server("n1").Set(set(pb.InstanceState_INSTANCE_STATE_READY))
	cl.serves("n1")
	// The same instance comes back after its own restart.
	cl.server("n1").Die()
	wait.Until(t, patience, func() error {
		if g, _ := cl.log.Group("g"); g.GetPhase() != vacant {
			return errors.New("not released")
		}
		return nil
	})
	cl.server("n1").Set(func(st *holder.Status) { *st = holder.Status{State: pb.InstanceState_INSTANCE_STATE_READY} })
	cl.serves("n1")
	if k := cl.newest().GetKind(); k != pb.TransitionKind_TRANSITION_KIND_REGRANT {
		t.Fatalf("kind %v", k)
	}
}

func TestARefusalTriesTheNext(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.onNominate = func(name string, _ *peerpb.NominateRequest) error {
		if name == "n1" {
			return errors.New("unreachable")
		}
		return nil
	}
	cl.lead(1)
	cl.serves("n2")
}

func TestPausedAndHeld(t *testing.T) {
	for _, c := range []struct {
		name string
		stop func(*pb.Group)
	}{
		{"paused", func(g *pb.Group) { g.Paused = true }},
		{"held", func(g *pb.Group) { g.Held = true }},
	} {
		t.Run(c.name, func(t *testing.T) {
			cl := newCluster(t, "n1", "n2")
			cl.lead(1)
			cl.serves("n1")
			cl.log.Change("g", c.stop)
			cl.server("n1").Die()
			wait.Until(t, patience, func() error {
				if g, _ := cl.log.Group("g"); g.GetPhase() != vacant {
					return errors.New("not released")
				}
				return nil
			})
			// Only the last holder may have it back, and it does when it can.
			cl.server("n1").Set(func(st *holder.Status) {
				*st = holder.Status{State: pb.InstanceState_INSTANCE_STATE_READY}
			})
			cl.serves("n1")
			for _, tr := range cl.log.History("g", 10) {
				if tr.GetTo() == "n2" {
					t.Fatalf("granted to n2: %v", tr)
				}
			}
		})
	}
}

// A hold is about failovers that repeat. Who stops the primary's node in good order has its group
// handed over.
func TestHeldDuringAPlannedStop(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	cl.serves("n1")
	cl.log.Change("g", func(g *pb.Group) { g.Held = true })
	cl.mu.Lock()
	leaving := cl.nodes["n1"].h
	cl.mu.Unlock()
	if err := leaving.Handoff(t.Context(), 0, election.ReasonStopping); err != nil {
		t.Fatal(err)
	}
	cl.serves("n2")
	if tr := cl.newest(); tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_SWITCHOVER {
		t.Errorf("in the history: %v", tr)
	}
}

// Nobody takes over from a node that stops when the group is paused, also if that comes after a
// candidate was asked.
func TestPausedDuringAPlannedStop(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	cl.serves("n1")
	var before uint32
	paused := make(chan struct{})
	pause := sync.OnceFunc(func() {
		cl.log.Change("g", func(g *pb.Group) { g.Paused = true })
		before = cl.canvasses.Load()
		close(paused)
	})
	cl.mu.Lock()
	leaving := cl.nodes["n1"].h
	cl.onNominate = func(string, *peerpb.NominateRequest) error {
		pause()
		return nil
	}
	cl.mu.Unlock()
	if err := leaving.Handoff(t.Context(), 0, election.ReasonStopping); err != nil {
		t.Fatal(err)
	}
	wait.Until(t, patience, func() error {
		select {
		case <-paused:
		default:
			return errors.New("nobody was asked")
		}
		if cl.newest().GetTo() == "n1" && cl.canvasses.Load() == before {
			return errors.New("the leader has neither granted the group nor thought again")
		}
		return nil
	})
	if tr := cl.newest(); tr.GetTo() != "n1" {
		t.Errorf("granted while the group was paused: %v", tr)
	}
}

func TestANewLeaderLetsThePrimaryServe(t *testing.T) {
	t.Parallel()
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	g := cl.serves("n1")
	cl.stop()
	_, err := cl.c.Failover(context.Background(), &pb.FailoverRequest{Group: "g"})
	if !errors.Is(err, hastate.ErrNoLeader) {
		t.Fatalf("an order after the end: %v", err)
	}
	cl.lead(2)
	renewed := g.GetLastRenew()
	wait.Until(t, patience, func() error {
		if g, _ = cl.log.Group("g"); g.GetLastRenew() < renewed+20 {
			return errors.New("renewals are few")
		}
		return nil
	})
	if h := cl.log.History("g", 5); len(h) != 1 {
		t.Fatalf("history %v", h)
	}
}

// TestNominationsAreNeverRepeated: a coordinator that follows another in the same
// term counts on.
func TestNominationsAreNeverRepeated(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	var mu sync.Mutex
	seen := map[uint64]string{} // guarded by mu
	cl.onNominate = func(name string, req *peerpb.NominateRequest) error {
		mu.Lock()
		defer mu.Unlock()
		if was, ok := seen[req.GetNomination()]; ok {
			t.Errorf("nomination %#x was for %s, and now for %s", req.GetNomination(), was, name)
		}
		seen[req.GetNomination()] = name
		return nil
	}
	cl.lead(7)
	cl.serves("n1")
	cl.stop()
	cl.lead(7)
	if _, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g"}); err != nil {
		t.Fatal(err)
	}
	cl.serves("n2")
	mu.Lock()
	defer mu.Unlock()
	if len(seen) < 2 {
		t.Fatalf("nominations %v", seen)
	}
}

func TestASlowGroupDelaysNoOther(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	// The other group's only node does not answer.
	cl.log.Commit(&pb.Command{Op: &pb.Command_ReportInstance{ReportInstance: &pb.ReportInstance{Instance: &pb.Instance{
		Group: "a-slow-one", NodeId: "n9", State: pb.InstanceState_INSTANCE_STATE_READY,
	}}}})
	cl.lead(1)
	cl.serves("n1")
}

func TestConfig(t *testing.T) {
	if _, err := coordinate.New(coordinate.Config{}); !errors.Is(err, hastate.ErrInvalid) {
		t.Fatalf("an empty configuration: %v", err)
	}
	cl := newCluster(t)
	_, err := coordinate.New(coordinate.Config{
		NodeID: "leader", Term: 1, State: cl.log, StoredAt: cl.log.StoredAt, Proposer: cl.log.Node("leader"),
		Peers: peers{cl}, Profile: slow(),
	})
	if !errors.Is(err, hastate.ErrInvalid) {
		t.Fatalf("without a counter of nominations: %v", err)
	}
}
