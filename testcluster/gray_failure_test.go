// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// grayCluster has three gate-fenced servers, whose streams take 5 s.
type grayCluster struct {
	*Cluster
	t                       *testing.T
	servers                 *textServers
	holder, leader, standby *Member
	epoch                   uint64
}

func withGrayCluster(t *testing.T, test func(*testing.T, *grayCluster), options ...func(*node.Config)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &textServers{tb: t, events: 50, pause: 100 * time.Millisecond, servers: map[string]*httptest.Server{}}
		c := &grayCluster{t: t, servers: s, Cluster: New(t, Options{Configure: func(cfg *node.Config) {
			s.configure(cfg)
			cfg.HTTPListen = newAddress(t)
			cfg.Instances[0].Attach = adapter.Config{
				Kind:   adapter.KindHTTP,
				Target: s.servers[cfg.NodeID].URL,
				Fence:  adapter.FenceGate,
			}
			for _, option := range options {
				option(cfg)
			}
		}})}
		c.standby, c.leader, c.holder = c.Members[0], c.Members[1], c.Members[2] // the ranking prefers n1
		c.WaitReady()
		c.epoch = makePrimary(t, c.Cluster, c.holder)
		makeLead(t, c.Cluster, c.leader)
		s.waitGates(t, gatesOf(c.Members))
		stays(t, c.Cluster, c.holder, c.epoch)
		defer c.heal()
		test(t, c)
	})
}

func (c *grayCluster) heal() {
	c.Network.Heal()
	for _, m := range c.Members {
		m.Log.Heal()
	}
}

// unnoticed runs faults while each gate carries streams, all of which must finish.
func (c *grayCluster) unnoticed(faults func()) {
	c.t.Helper()
	l := c.servers.load(c.t.Context(), gatesOf(c.Members), 3, 0)
	wait.Elapse(time.Second)
	faults()
	if _, failed := l.stop(); len(failed) > 0 {
		c.t.Errorf("streams failed: %v", failed)
	}
}

func (c *grayCluster) isolate(members ...*Member) {
	c.expectLeaseLoss()
	for _, m := range members {
		c.Network.Isolate(raft.ServerID(m.ID))
	}
}

func (c *grayCluster) group() *pb.Group {
	g, _ := c.WaitLeader().Node().Machine().Group(hastate.DefaultGroup)
	return g
}

func (c *grayCluster) wantProbe(m *Member, path string, want int) {
	c.t.Helper()
	res, err := httpClient(c.t).Get("http://" + m.Node().HTTPAddress() + path)
	if err != nil {
		c.t.Fatal(err)
	}
	defer res.Body.Close()
	if res.StatusCode != want {
		c.t.Errorf("%s of %s is %d, want %d", path, m.ID, res.StatusCode, want)
	}
}

// stream starts a stream at a member's gate, and returns once it runs.
func (c *grayCluster) stream(at *Member) <-chan error {
	done, ctx, client := make(chan error, 1), within(c.t), httpClient(c.t)
	go func() { done <- c.servers.ask(ctx, client, at.Node().GateAddress(), "/stream", "one") }()
	wait.Elapse(time.Second)
	return done
}

func waitProblem(t *testing.T, m *Member, want string) {
	t.Helper()
	wait.Until(t, Patience, func() error {
		if got := strings.Join(m.Node().Problems(), "; "); !strings.Contains(got, want) {
			return fmt.Errorf("no %q in the problems of %s: %s", want, m.ID, got)
		}
		return nil
	})
}

func TestFailsafe_AllDisks(t *testing.T) {
	t.Parallel()
	for problem, fault := range map[string]func(*LogFault){
		"is stalled":        (*LogFault).Stall,
		"are being retried": (*LogFault).Fail,
		"disk is slow":      func(f *LogFault) { f.Slow(600 * time.Millisecond) },
	} {
		t.Run(problem, func(t *testing.T) {
			withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
				c.unnoticed(func() {
					for _, m := range []*Member{c.leader, c.standby, c.holder} {
						fault(m.Log)
						wait.Elapse(7 * time.Second)
					}
					waitProblem(t, c.standby, problem)
					waitProblem(t, c.holder, "failsafe renewals")
					c.wantProbe(c.leader, "/livez", http.StatusOK)
					c.wantProbe(c.leader, "/gate", http.StatusOK)
					c.wantProbe(c.leader, "/readyz?gate=true", http.StatusOK)
				})
				c.heal()
				for _, m := range c.Members {
					put(t, m, "rejoined", m.ID)
				}
				stays(t, c.Cluster, c.holder, c.epoch)
				report, err := pb.NewAvailabilityServiceClient(dial(t, c.holder)).GetAvailability(
					within(t),
					&pb.GetAvailabilityRequest{},
				)
				totals := report.GetTotals()
				if err != nil || totals.GetUnplannedDownMs() != 0 || totals.GetUpMs() < 22_000 {
					t.Errorf("availability: %v, %v", totals, err)
				}
			})
		})
	}
}

// A holder that is stuck as the Raft leader commits nothing, while the new leader could grant.
func TestFailsafe_LeaderKeepsItsPromise(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		makeLead(t, c.Cluster, c.holder)
		c.holder.Log.Stall()
		wait.Elapse(10 * time.Second)
		stays(t, c.Cluster, c.holder, c.epoch)
		c.expectLeaseLoss()
		_, err := pb.NewGroupServiceClient(dial(t, c.standby)).Failover(within(t), &pb.FailoverRequest{})
		if err != nil {
			t.Fatal(err)
		}
		if err := <-c.stream(c.holder); err != nil {
			t.Errorf("the stalled node's gate does not find the new primary: %v", err)
		}
	})
}

func TestFailsafe_NeedsEveryVoter(t *testing.T) {
	withGrayCluster(t, func(_ *testing.T, c *grayCluster) {
		c.expectLeaseLoss()
		c.Network.CutBoth(raft.ServerID(c.holder.ID), raft.ServerID(c.leader.ID))
		wait.Elapse(c.options.Profile.Lease)
		c.wantProbe(c.holder, "/primary", http.StatusServiceUnavailable)
		c.WaitPrimary(c.epoch, c.leader, c.standby)
	})
}

func TestStall_ClientsMoveOn(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		cl, err := client.Dial(client.Options{Endpoints: []string{c.leader.config.Listen, c.standby.config.Listen}})
		if err != nil {
			t.Fatal(err)
		}
		defer cl.Close()
		sessions := cl.Sessions("")
		for range 3 {
			if _, err := sessions.Put(within(t), &pb.PutRequest{Session: &pb.Session{Id: "s"}}); err != nil {
				t.Fatal(err)
			}
			c.leader.Log.Stall()
			if _, err := sessions.Get(within(t), "s", pb.ReadLevel_READ_LEVEL_LINEARIZABLE); err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestPause_StreamsOutliveQuorumLosses(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		c.unnoticed(func() {
			for range 11 {
				c.isolate(c.Members...)
				wait.Elapse(3 * time.Second)
				c.heal()
				_, c.epoch = c.WaitPrimary(c.epoch, c.holder)
			}
		})
		if g := c.group(); g.GetFailoversSinceCalm() != 0 {
			t.Errorf("the lapses count as failovers: %v", g)
		}
	})
}

func TestPause_RelaysNothingAndEnds(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		done := c.stream(c.holder)
		c.isolate(c.Members...)
		wait.Elapse(25 * time.Second)
		if len(done) > 0 {
			t.Fatalf("the stream ended during the pause: %v", <-done)
		}
		c.wantProbe(c.standby, "/gate", http.StatusServiceUnavailable)
		c.wantProbe(c.standby, "/readyz?gate=true", http.StatusServiceUnavailable)
		wait.Elapse(10 * time.Second)
		if len(done) == 0 || <-done == nil {
			t.Error("the stream was not cut after the hold time")
		}
	})
}

func TestPause_EndsWithAnotherPrimary(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		done := c.stream(c.holder)
		c.isolate(c.Members...)
		wait.Elapse(3 * time.Second)
		c.heal()
		c.isolate(c.holder)
		c.WaitPrimary(c.epoch, c.leader, c.standby)
		c.heal()
		wait.Elapse(3 * time.Second)
		if len(done) == 0 || <-done == nil {
			t.Error("the stream was not cut")
		}
		if g := c.group(); g.GetFailoversSinceCalm() != 0 {
			t.Errorf("a failover after a quorum loss counts: %v", g)
		}
	})
}

func TestLapse_ARepeatedlyFailingHolderYields(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		c.expectLeaseLoss()
		for _, want := range []*Member{c.holder, c.holder, c.standby} {
			c.Network.Cut(raft.ServerID(c.holder.ID), raft.ServerID(c.leader.ID))
			wait.Until(t, Patience, func() error {
				if _, ok := primary(c.holder.Node()); ok {
					return errors.New("the lease is valid")
				}
				return nil
			})
			c.heal()
			var got *Member
			got, c.epoch = c.WaitPrimary(c.epoch)
			if got != want {
				t.Fatalf("%s is the primary, want %s", got.ID, want.ID)
			}
			stays(t, c.Cluster, got, c.epoch)
		}
	})
}

func TestHold_FailsOverInTheEnd(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		_, err := pb.NewGroupServiceClient(dial(t, c.leader)).Configure(within(t), &pb.ConfigureRequest{
			Policy: &pb.GroupPolicy{MaxFailovers: 1},
		})
		if err != nil {
			t.Fatal(err)
		}
		c.isolate(c.holder)
		second, epoch := c.WaitPrimary(c.epoch, c.leader, c.standby)
		c.heal()
		stays(t, c.Cluster, second, epoch)
		second.Crash()
		wait.Elapse(15 * time.Second)
		if !c.group().GetHeld() || c.group().GetEpoch() != epoch {
			t.Errorf("the group is not held: %v", c.group())
		}
		c.WaitPrimary(epoch)
	})
}

func TestSlowDisk_LeaderHandsOver(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		c.leader.Log.Slow(200 * time.Millisecond)
		c.unnoticed(func() { wait.Elapse(5 * time.Second) })
		next := c.WaitLeader()
		if next == c.leader {
			t.Fatal("the slow node still leads")
		}
		term := next.Node().Raft().CurrentTerm()
		for _, m := range c.Members {
			m.Log.Slow(170 * time.Millisecond)
		}
		wait.Elapse(20 * time.Second)
		if next.Node().Raft().CurrentTerm() != term {
			t.Error("leadership moves although all disks are slow")
		}
		stays(t, c.Cluster, c.holder, c.epoch)
	})
}

func TestCrashLoop_LeavesTheElectionToOthers(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		for range 8 {
			c.leader.Crash()
			c.leader.Start()
			wait.Elapse(200 * time.Millisecond)
			if c.leader.Node().Raft().State() == raft.Leader {
				t.Fatal("the restarted node leads")
			}
		}
		stays(t, c.Cluster, c.holder, c.epoch)
	})
}

func TestGate_CutFromTheLeader(t *testing.T) {
	withGrayCluster(t, func(_ *testing.T, c *grayCluster) {
		c.Network.CutBoth(raft.ServerID(c.standby.ID), raft.ServerID(c.leader.ID))
		c.unnoticed(func() { wait.Elapse(15 * time.Second) })
		c.wantProbe(c.standby, "/gate", http.StatusOK)
	})
}
