// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

func TestFailover_ModelServerKilled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		first, epoch := c.WaitPrimary(0)
		first.Instance.Kill()
		second, next := c.WaitPrimary(epoch)
		if second == first {
			t.Fatalf("the dead instance of %s is primary again", first.ID)
		}
		tr := replaced(t, second, epoch)
		if tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_FAILOVER ||
			tr.GetFrom() != first.ID ||
			tr.GetReason() == "" {
			t.Fatalf("history says %v", tr)
		}
		if tr := transition(t, second, next); tr.GetTo() != second.ID ||
			tr.GetOutcome() != pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING {
			t.Fatalf("history says %v", tr)
		}
		if got := second.Instance.Promoted(); !slices.Contains(got, next) {
			t.Fatalf("%s was promoted under %v, not under %d", second.ID, got, next)
		}
	})
}

func TestFailover_HostOfLeaderAndPrimaryLost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		first, epoch := c.WaitPrimary(0)
		makeLead(t, c, first)
		first.Crash()
		first.Instance.Kill()
		second, next := c.WaitPrimary(epoch)
		tr := replaced(t, second, epoch)
		if tr.GetFrom() != first.ID || tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_FAILOVER {
			t.Fatalf("history says %v", tr)
		}
		// The lost host comes back as a standby and catches up.
		first.Instance.Restart()
		first.Start()
		c.WaitReady()
		stays(t, c, second, next)
	})
}

// A node that is stopped hands over what it has: primaryship by a Release, not by
// letting the lease run out, and leadership.
func TestStop_HandsOver(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		first, epoch := c.WaitPrimary(0)
		makeLead(t, c, first)
		term, before := first.Node().Raft().CurrentTerm(), offers(c, first)
		first.Stop()
		second, _ := c.WaitPrimary(epoch)
		leader := c.WaitLeader()
		if role := first.Instance.Role(); role != pb.Role_ROLE_STANDBY {
			t.Fatalf("the instance of the stopped node is %v", role)
		}
		tr, offered := replaced(t, second, epoch), offers(c, first)-before
		if now := leader.Node().Raft().CurrentTerm(); now != term+1 {
			t.Fatalf("the handover took from term %d to %d", term, now)
		}
		if !strings.Contains(tr.GetReason(), "node stopping") ||
			tr.GetDetectedBy() != first.ID ||
			tr.GetFrom() != first.ID {
			t.Fatalf("history says %v", tr)
		}
		g, _ := second.Node().Machine().Group(hastate.DefaultGroup)
		if tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_SWITCHOVER || g.GetFailoversSinceCalm() != 0 {
			t.Fatalf("a planned stop counts as a failover: %v, %v", tr, g)
		}
		if offered == 0 {
			t.Fatalf("%s leads, and the stopped leader has offered leadership to nobody", leader.ID)
		}
	})
}

// A node that ends because its model server has is no planned stop: where servers crash one after
// the other the group is to be held.
func TestStop_ForItsServer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		first, epoch := c.WaitPrimary(0)
		first.StopFor(node.ErrServerEnded)
		second, _ := c.WaitPrimary(epoch)
		if tr := replaced(t, second, epoch); tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_FAILOVER {
			t.Fatalf("history says %v", tr)
		}
	})
}

// When all nodes are stopped the last one has nobody to hand over to, and does not try for as long
// as it may.
func TestStop_TheLast(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const long = 15 * time.Second // for which a node that stops tries
		c := New(t, Options{})
		c.WaitReady()
		last, _ := c.WaitPrimary(0)
		for _, m := range c.Others(last) {
			m.Stop()
		}
		if g, _ := last.Node().Machine().Group(hastate.DefaultGroup); g.GetHolder() != last.ID {
			t.Fatalf("%s has nothing to hand over: %v", last.ID, g)
		}
		begun := time.Now()
		last.Stop()
		if took := time.Since(begun); took >= long {
			t.Errorf("the last node has stopped after %v", took)
		}
	})
}

// The last of all nodes does not leave a model server behind that answers and still counts as the
// primary.
func TestStop_TheLastDemotes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		last, _ := c.WaitPrimary(0)
		for _, m := range c.Others(last) {
			m.Stop()
		}
		last.Instance.RefuseDemotion(true)
		obeys := time.AfterFunc(7*time.Second, func() { last.Instance.RefuseDemotion(false) }) // a node tries for 15 s
		defer obeys.Stop()
		last.Stop()
		if role := last.Instance.Role(); role != pb.Role_ROLE_STANDBY {
			t.Errorf("the instance is left as %v", role)
		}
	})
}

// offers counts what a member has sent to make another lead.
func offers(c *Cluster, from *Member) uint64 {
	var n uint64
	for _, m := range c.Members {
		n += c.Network.Sent(raftID(from), raftID(m), transport.KindTimeoutNow)
	}
	return n
}

func TestFailover_PrimaryCutOff(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		first, epoch := c.WaitPrimary(0)
		c.expectLeaseLoss()
		c.Network.Isolate(raft.ServerID(first.ID))
		second, next := c.WaitPrimary(epoch, c.Others(first)...)
		// The monitor has seen no instant with two; the old one must have ended its
		// lease without being told.
		wait.Until(t, Patience, func() error {
			if e, ok := primary(first.Node()); ok {
				return fmt.Errorf("%s still holds epoch %d", first.ID, e)
			}
			return nil
		})
		c.Network.Heal()
		stays(t, c, second, next)
	})
}

// The election ends before the lease does, and renewals reach the new leader.
func TestFailover_LeaderLostPrimaryStays(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		first, epoch := c.WaitPrimary(0)
		leader := c.Others(first)[0]
		makeLead(t, c, leader)
		leader.Crash()
		leader.Instance.Kill()
		c.WaitLeader()
		stays(t, c, first, epoch)
	})
}

func TestFailover_RefusedPromotionTriesNext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		first, epoch := c.WaitPrimary(0)
		others := c.Others(first)
		// The better candidate by rank (id) refuses.
		bad, good := others[0], others[1]
		bad.Instance.RefusePromotion(true)
		first.Instance.Kill()
		second, next := c.WaitPrimary(epoch)
		if second != good {
			t.Fatalf("%s serves, want %s", second.ID, good.ID)
		}
		failed := 0
		for _, tr := range second.Node().Machine().History(hastate.DefaultGroup, 100) {
			if tr.GetTo() == bad.ID &&
				tr.GetOutcome() == pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED &&
				strings.HasPrefix(tr.GetDetail(), "promotion failed: ") {
				failed++
			}
		}
		if failed == 0 {
			t.Fatalf("the failed promotion of %s is not in the history before epoch %d", bad.ID, next)
		}
	})
}

func TestFailover_HungModelServer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		first, epoch := c.WaitPrimary(0)
		first.Instance.Hang()
		second, _ := c.WaitPrimary(epoch)
		if second == first {
			t.Fatal("the hung instance is primary again")
		}
	})
}

func TestFailover_WholeClusterRestarts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		_, epoch := c.WaitPrimary(0)
		for _, m := range c.Members {
			m.Crash()
			m.Instance.Kill()
		}
		for _, m := range c.Members {
			m.Instance.Restart()
			m.Start()
		}
		if _, next := c.WaitPrimary(epoch); next <= epoch {
			t.Fatalf("epoch %d after %d", next, epoch)
		}
	})
}

func TestFailover_NoMajorityNoPrimary(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		first, _ := c.WaitPrimary(0)
		c.expectLeaseLoss()
		for _, m := range c.Others(first) {
			m.Crash()
		}
		wait.Until(t, Patience, func() error {
			if e, ok := primary(first.Node()); ok {
				return fmt.Errorf("%s still holds epoch %d without a majority", first.ID, e)
			}
			return nil
		})
		wait.Until(t, Patience, func() error { // the lease may be over before it has missed the others
			if ok, why := first.Node().Ready(); ok || why == "" {
				return fmt.Errorf("ready %v, %q", ok, why)
			}
			return nil
		})
		for _, m := range c.Members {
			if m.Node() == nil {
				m.Start()
			}
		}
		c.WaitPrimary(0)
	})
}

func TestStall_AnotherLeads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		leader := c.WaitLeader()
		leader.Log.Stall()
		writeTo(t, leader)
		t.Cleanup(leader.Log.Heal) // or a failure would hang in the clean-up
		others := c.Others(leader)
		second := c.WaitLeader(others...)
		if second == leader {
			t.Fatal("the stalled leader leads on")
		}
		wait.Elapse(3 * c.options.Profile.Stall)
		leader.Log.Heal()
		put(t, leader, "rejoined", "yes")
	})
}

// writeTo begins a write that hangs, so that the main loop of raft is stuck.
func writeTo(t *testing.T, m *Member) {
	t.Helper()
	done := make(chan struct{})
	n := m.Node()
	go func() {
		defer close(done)
		_ = n.Raft().Barrier(0).Error() // it fails when the node ends
	}()
	t.Cleanup(func() { <-done })
}

// TestStall_PrimaryMoves: a node whose disk hangs keeps its lease. Once that ends, it is no
// candidate, although its instance is well, and its clients are told to ask elsewhere. Found by
// `make chaos FAULTS=disk-stall`: it was granted again and again, until it ended.
func TestStall_PrimaryMoves(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Configure: func(cfg *node.Config) {
			cfg.Profile.Stall = 10 * time.Minute
			if cfg.NodeID == "n1" { // the best candidate, whatever else
				cfg.Instances[0].Tags = &pb.InstanceTags{Priority: 1}
			}
		}})
		c.WaitReady()
		stays(t, c, c.Member("n1"), makePrimary(t, c, c.Member("n1")))
		makeLead(t, c, c.Member("n1"))
		first, epoch := c.WaitPrimary(0, c.Member("n1"))
		asked, err := client.Dial(client.Options{
			Endpoints: []string{first.config.Listen, c.Others(first)[0].config.Listen},
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = asked.Close() })
		ctx := within(t)
		updates, err := asked.WatchPrimary(ctx, "")
		if err != nil {
			t.Fatal(err)
		}
		<-updates
		c.expectLeaseLoss()
		first.Log.Stall()
		writeTo(t, first)
		t.Cleanup(first.Log.Heal) // or a failure would hang in the clean-up
		stays(t, c, first, epoch)
		first.Instance.Kill()
		wait.Elapse(c.options.Profile.Renew)
		first.Instance.Restart()
		second, next := c.WaitPrimary(epoch, c.Others(first)...)
		for _, tr := range second.Node().Machine().History(hastate.DefaultGroup, 50) {
			if tr.GetEpoch() > epoch && tr.GetEpoch() < next && tr.GetTo() == first.ID {
				t.Errorf("the stalled %s was granted again: %v", first.ID, tr)
			}
		}
		for p := range updates {
			if p.Epoch >= next && p.NodeID != first.ID && p.Serving() {
				break
			}
		}
		if ctx.Err() != nil {
			t.Fatal("the client was not told of the new primary")
		}
		first.Log.Heal()
	})
}

// TestStall_FollowersWriteMeanwhile: what a leader writes reaches the others before its own write
// has ended, and counts only after that.
func TestStall_FollowersWriteMeanwhile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true, Configure: offWatchdog})
		wait.Until(t, Patience, func() error {
			leader := c.WaitLeader()
			r, written := leader.Node().Raft(), make(chan error, 1)
			newest := r.LastIndex()
			leader.Log.Stall()
			go func() { written <- r.Barrier(0).Error() }()
			defer func() { <-written }()
			defer leader.Log.Heal()
			tick := time.NewTicker(time.Millisecond)
			defer tick.Stop()
			for end := time.Now().Add(2 * lan.Heartbeat); time.Now().Before(end); <-tick.C {
				for _, m := range c.Others(leader) {
					if m.Node().Raft().LastIndex() <= newest {
						continue
					}
					if len(written) > 0 || r.LastIndex() > newest {
						// Or it was writing something else when its disk began to hang: not each
						// time.
						return errors.New("the leader counts what it has not written")
					}
					return nil
				}
			}
			return errors.New("no follower has the entry") // Raft may not have begun to send ahead
		})
	})
}

func TestStall_WithoutTheWatchdogNobodyLeads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true, Configure: offWatchdog})
		leader := c.WaitLeader()
		term := leader.Node().Raft().CurrentTerm()
		leader.Log.Stall()
		defer leader.Log.Heal()
		writeTo(t, leader)
		// It goes on sending heartbeats: for many election timeouts no other term
		// comes. This is what the watchdog is for (hashicorp/raft#503).
		wait.Holds(t, 6*lan.Heartbeat, func() error {
			for _, m := range c.Others(leader) {
				if got := m.Node().Raft().CurrentTerm(); got != term {
					return fmt.Errorf("an election (term %d after %d)", got, term)
				}
			}
			return nil
		})
	})
}
