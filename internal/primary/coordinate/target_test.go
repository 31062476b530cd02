// SPDX-License-Identifier: Apache-2.0

package coordinate_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/holder/holdertest"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestFailover_TargetProbed: a model server that froze a moment ago looks READY. Nothing is taken
// from the holder for it.
func TestFailover_TargetProbed(t *testing.T) {
	for _, force := range []bool{false, true} {
		cl := newCluster(t, "n1", "n2", "n3")
		cl.lead(1)
		before := cl.serves("n1")
		cl.server("n2").FailProbe(errors.New("no answer"))
		_, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g", To: "n2", Force: force})
		if !errors.Is(err, hastate.ErrPrecondition) ||
			!strings.HasSuffix(err.Error(),
				`n2 cannot take over group "g", nothing was changed (n3 is ready: name it with --to, or omit --to): `+
					`n2: its model server failed a fresh health check: no answer`) {
			t.Errorf("to n2: %v", err)
		}
		if g := cl.serves("n1"); g.GetEpoch() != before.GetEpoch() || g.GetRevoked() {
			t.Error("n1 was made to give up")
		}
		tr, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g", Force: force})
		if err != nil || tr.GetTo() != "n3" {
			t.Errorf("to whoever can: %v, %v", tr, err)
		}
		if got := cl.server("n2").Promotions(); len(got) != 0 {
			t.Errorf("n2 was tried: %v", got)
		}
	}
}

// TestFailover_TargetFailsLater: once the old primary has gone, that somebody serves counts for
// more than who.
func TestFailover_TargetFailsLater(t *testing.T) {
	for name, c := range map[string]struct {
		promote   func(context.Context) error
		withdraws bool
		why       string
		tried     int
	}{
		"its promotion fails": {
			promote: func(context.Context) error { return errors.New("out of memory") },
			why:     "out of memory",
			tried:   1,
		},
		"it does not consent anymore": {
			withdraws: true,
			why:       "n2 could not take over: no response to the nomination: withdrawn",
		},
	} {
		t.Run(name, func(t *testing.T) {
			cl := newCluster(t, "n1", "n2", "n3")
			cl.lead(1)
			cl.serves("n1")
			cl.server("n2").On(c.promote, nil, nil)
			cl.mu.Lock()
			cl.onNominate = func(node string, _ *peerpb.NominateRequest) error {
				g, _ := cl.log.Group("g")
				if c.withdraws && node == "n2" && (g.GetRevoked() || g.GetPhase() == vacant) {
					return errors.New("withdrawn")
				}
				return nil
			}
			cl.mu.Unlock()
			_, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g", To: "n2", Force: true})
			if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "to n2 was not done") ||
				!strings.Contains(err.Error(), c.why) || !strings.Contains(err.Error(), "n3 is primary") {
				t.Errorf("it says %v", err)
			}
			cl.serves("n3")
			if got := cl.server("n2").Promotions(); len(got) != c.tried {
				t.Errorf("n2 was tried %d times, not %d", len(got), c.tried)
			}
			if tr := cl.newest(); !strings.Contains(tr.GetReason(), c.why) {
				t.Errorf("in the history: %q", tr.GetReason())
			}
		})
	}
}

// The only other server takes over and cannot serve: the group is not left without a primary that
// could.
func TestFailover_NobodyElse(t *testing.T) {
	cl := newCluster(t, "n1", "n2")
	cl.lead(1)
	cl.serves("n1")
	cl.server("n2").On(func(context.Context) error { return errors.New("out of memory") }, nil, nil)
	_, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g"})
	if !errors.Is(err, hastate.ErrPrecondition) ||
		!strings.Contains(err.Error(), "no other instance could") ||
		!strings.Contains(err.Error(), "n1 is primary") {
		t.Errorf("it says %v", err)
	}
	cl.serves("n1")
}

// TestSwitchover_TargetDoesNoWork: an engine may hang behind a server that says it is READY. That
// is found out while the primary serves.
func TestSwitchover_TargetDoesNoWork(t *testing.T) {
	cl := newCluster(t, "n1", "n2", "n3")
	cl.lead(1)
	before := cl.serves("n1")
	cl.server("n2").OnCanary(func(context.Context) error { return errors.New("no token") })
	_, err := cl.c.Switchover(t.Context(), &pb.SwitchoverRequest{Group: "g", To: "n2"})
	if !errors.Is(err, hastate.ErrPrecondition) ||
		!strings.Contains(err.Error(), "nothing was changed: n2:") ||
		!strings.HasSuffix(err.Error(), "a canary failed: no token") {
		t.Errorf("to n2: %v", err)
	}
	if g := cl.serves("n1"); g.GetEpoch() != before.GetEpoch() {
		t.Error("n1 was made to give up")
	}
	if tr, err := cl.c.Switchover(t.Context(), &pb.SwitchoverRequest{Group: "g"}); err != nil || tr.GetTo() != "n3" {
		t.Errorf("to whoever can: %v, %v", tr, err)
	}
}

// TestFailover_CountsOnce: while the old primary is silenced nobody serves. The history has that
// once: its phases are no longer than the failover took.
func TestFailover_CountsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t, "n1", "n2")
		cl.lead(1)
		cl.serves("n1")
		cl.server("n1").On(nil, func(context.Context) error {
			wait.Elapse(slow().FenceMargin / 2)
			return nil
		}, nil)
		begun := time.Now()
		tr, err := cl.c.Failover(t.Context(), &pb.FailoverRequest{Group: "g"})
		took := uint64(time.Since(begun).Milliseconds())
		if err != nil {
			t.Fatal(err)
		}
		const rounding = 4 // phases, a millisecond each
		all := tr.GetDetectMs() + tr.GetGrantMs() + tr.GetPromoteMs() + tr.GetServeMs()
		if all > took+rounding || all < uint64(slow().FenceMargin.Milliseconds())/2 {
			t.Errorf("it took %d ms, and the history has %d: %v", took, all, tr)
		}
	})
}

// TestSwitchover_PrimaryLostMeanwhile: a target may take long to show that it works. If the primary
// is lost meanwhile, another takes over at once.
func TestSwitchover_PrimaryLostMeanwhile(t *testing.T) {
	cl := newCluster(t, "n1", "n2", "n3")
	cl.log.Change("g", func(g *pb.Group) {
		g.Policy = &pb.GroupPolicy{PromoteTimeoutMs: uint32(time.Hour.Milliseconds())}
	})
	cl.lead(1)
	cl.serves("n1")
	cl.server("n3").OnCanary(func(ctx context.Context) error {
		cl.server("n1").Die()
		return holdertest.Hang(ctx)
	})
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	_, err := cl.c.Switchover(ctx, &pb.SwitchoverRequest{Group: "g", To: "n3"})
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "n1 lost group") {
		t.Errorf("it says %v", err)
	}
	cl.serves("n2")
}
