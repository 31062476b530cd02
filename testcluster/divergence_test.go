// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/testutil/statetest"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// splitHistory gives the first node that it returns a write that the other two never see, because
// one of them is put back from an older copy. That write follows so many elections. The other two
// then take writes of their own, while the first stays down.
func splitHistory(t *testing.T, c *Cluster, elections int) (lone, behind, reverted *Member) {
	t.Helper()
	lone = c.WaitLeader()
	behind, reverted = c.Others(lone)[0], c.Others(lone)[1]
	put(t, lone, "a", "first")
	wait.Elapse(3 * time.Second)
	reverted.Crash()
	folder := reverted.Config().DataDir
	copyFolder(t, folder+"-older", folder)
	reverted.Start()
	c.WaitLeader()
	behind.Crash()

	for range elections {
		leader := c.WaitLeader()
		wait.Until(t, Patience, func() error { return leader.Node().TransferLeadership(within(t), "") })
	}
	put(t, c.WaitLeader(), "a", "second")
	wait.Elapse(time.Second)
	lone.Crash()
	reverted.Crash()

	c.monitor.forgetLeaders()
	reverted.Wipe()
	copyFolder(t, folder, folder+"-older")
	behind.Start()
	reverted.Start()
	for _, id := range []string{"b", "c", "d"} {
		put(t, c.WaitLeader(), id, "x")
	}
	wait.Elapse(time.Second)
	return lone, behind, reverted
}

// corrupt changes a member's state behind the back of its log.
func corrupt(t *testing.T, m *Member) {
	t.Helper()
	synctest.Wait()
	index, term := m.Node().Machine().Applied()
	entry := statetest.LogOf(t, index+1, statetest.Put(hastate.DefaultGroup, "a", "corrupt"))
	entry.Term = term
	m.Node().Machine().Apply(entry)
}

func valueAt(t *testing.T, m *Member, id string) (string, error) {
	t.Helper()
	resp, err := pb.NewSessionServiceClient(dial(t, m)).Get(within(t), &pb.GetRequest{Id: id})
	return string(resp.GetSession().GetValue()), err
}

func wantDiverged(t *testing.T, c *Cluster, m *Member, evidence string) {
	t.Helper()
	waitProblem(t, m, evidence)
	waitProblem(t, m, "hactl member repair "+m.ID)
	if value, err := valueAt(t, m, "a"); err == nil || !strings.Contains(err.Error(), "diverged") {
		t.Errorf("a read gives %q, %v", value, err)
	}
	archive, err := rpc.SaveSnapshot(within(t), dial(t, m), pb.ReadLevel_READ_LEVEL_LOCAL)
	if err == nil {
		_, err = io.ReadAll(archive)
	}
	if err == nil {
		t.Error("it supplies a snapshot")
	}
	wantSound(t, c.Others(m)...)
	cluster := pb.NewClusterServiceClient(dial(t, c.WaitLeader(c.Others(m)...)))
	wait.Until(t, Patience, func() error { // the leader may have yet to connect to it again
		st, err := cluster.Status(within(t), &pb.StatusRequest{AskOthers: true})
		if err == nil && !hasProblem(st, m.ID, "diverged") {
			return fmt.Errorf("status: %q", st.GetProblems())
		}
		return err
	})
}

func wantSound(t *testing.T, members ...*Member) {
	t.Helper()
	for _, m := range members {
		if err := m.Node().Diverged(); err != nil {
			t.Fatalf("%s is accused: %v", m.ID, err)
		}
	}
}

// repair asks a follower, reloads the member as hanode would, and waits until it has its role back.
func repair(t *testing.T, c *Cluster, m *Member, discard bool) *pb.RepairMemberResponse {
	t.Helper()
	at := c.Others(m, c.WaitLeader(c.Others(m)...))[0]
	resp, err := pb.NewRepairServiceClient(dial(t, at)).RepairMember(within(t),
		&pb.RepairMemberRequest{NodeId: m.ID, Discard: discard})
	if err != nil || !wantsReload(m) {
		t.Fatalf("repair: %v; reload requested: %t", err, wantsReload(m))
	}
	m.Stop()
	c.monitor.forget(m)
	m.Start()
	wait.Until(t, Patience, func() error {
		configuration, _ := m.Node().Machine().Configuration()
		votes := slices.ContainsFunc(configuration.Servers, func(s raft.Server) bool {
			return string(s.ID) == m.ID && s.Suffrage == raft.Voter
		})
		if ready, why := m.Node().Ready(); !ready || votes != resp.GetVoter() {
			return fmt.Errorf("%s is %s; votes: %t", m.ID, why, votes)
		}
		return nil
	})
	return resp
}

func TestDivergence_AnOlderCopy(t *testing.T) {
	t.Parallel()
	// The lone node's term ends up below, at or above that of the others.
	const evidence = "(leader "
	for elections := range 4 {
		t.Run(fmt.Sprint(elections, " elections"), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := New(t, Options{NoInstances: true})
				lone, _, _ := splitHistory(t, c, elections)
				lone.Start()
				if value, err := valueAt(t, lone, "a"); err == nil {
					t.Errorf("the first read gives %q", value)
				}
				wantDiverged(t, c, lone, evidence)

				// It stays out, although nobody is left to tell it.
				others := c.Others(lone)
				for _, m := range c.Running() {
					m.Stop()
				}
				lone.Start()
				waitProblem(t, lone, evidence)
				for _, m := range others {
					m.Start()
				}

				kept := repair(t, c, lone, false).GetKeptIn()
				if value, err := valueAt(t, lone, "a"); value != "first" {
					t.Errorf("after the repair: %q, %v", value, err)
				}
				old, err := os.ReadFile(filepath.Join(kept, "state.db"))
				if !strings.Contains(string(old), "second") {
					t.Errorf("the old data is not kept: %v", err)
				}
			})
		})
	}
}

// forgetLeaders allows for a voter that has forgotten its votes.
func (m *monitor) forgetLeaders() {
	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.leaders)
}

// The lone node has the newest log, so it wins the election. It must not drive out the majority.
func TestDivergence_TheLoneNodeWinsAnElection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		lone, behind, reverted := splitHistory(t, c, 4)
		behind.Crash()
		reverted.Crash()
		lone.Start()
		behind.Start()
		waitProblem(t, behind, "neither has a quorum")
		wait.Elapse(10 * time.Second)
		wantSound(t, lone, behind)

		reverted.Start()
		wantDiverged(t, c, lone, "but this node has applied")
		repair(t, c, lone, false)
		if value, err := valueAt(t, lone, "d"); value != "x" {
			t.Errorf("after the repair: %q, %v", value, err)
		}
	})
}

func TestDivergence_FoundByComparison(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"follower", "leader", "replica"} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := New(t, Options{NoInstances: true})
				leader := c.WaitLeader()
				follower := c.Others(leader)[0]
				m := map[string]*Member{"follower": follower, "leader": leader, "replica": c.Join("r", true)}[role]
				put(t, leader, "a", "first")
				wait.Elapse(5 * time.Second)
				corrupt(t, m)
				put(t, follower, "b", "x")
				wait.Elapse(time.Second)

				switch role {
				case "follower": // a rejoin
					c.Network.Isolate(raft.ServerID(m.ID))
					wait.Elapse(6 * time.Second)
					c.Network.Heal()
				case "leader": // another node's start
					follower.Stop()
					follower.Start()
				case "replica":
					m.Stop()
					m.Start()
				}
				wantDiverged(t, c, m, "a majority of the voters has other data")
				resp := repair(t, c, m, true)
				if resp.GetVoter() != (role != "replica") || resp.GetKeptIn() != "" {
					t.Errorf("repair: %v", resp)
				}
				if _, err := os.Stat(filepath.Join(m.Config().DataDir, "diverged-data")); err == nil {
					t.Error("the old data is not discarded")
				}
			})
		})
	}
}

func TestDivergence_FoundRegularly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 1, NoInstances: true, Profile: election.Wan})
		c.monitor.cancel() // its looks would take most of the time
		leader := c.WaitLeader()
		replica := c.Join("r", true)
		put(t, leader, "a", "first")
		wait.Elapse(15 * time.Second)
		corrupt(t, replica)
		wait.Elapse(9 * time.Minute)
		wantSound(t, leader, replica)
		wait.Elapse(time.Minute)
		wantDiverged(t, c, replica, "a majority of the voters has other data")
		replica.Stop()
	})
}

func TestDivergence_RepairWaitsForAMemberThatHasJustStarted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		lone, _, _ := splitHistory(t, c, 0)
		lone.Start()
		wantDiverged(t, c, lone, "(leader ")
		lone.Stop()
		wait.Elapse(20 * time.Second) // the leader's connection backs off
		lone.Start()
		repair(t, c, lone, true)
	})
}

func TestDivergence_ATieAccusesNobody(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 2, NoInstances: true})
		leader := c.WaitLeader()
		other := c.Others(leader)[0]
		put(t, leader, "a", "first")
		corrupt(t, other)
		waitProblem(t, leader, "none has a majority: n1 against n2")
		wantSound(t, leader, other)
		_, err := pb.NewRepairServiceClient(dial(t, leader)).RepairMember(within(t),
			&pb.RepairMemberRequest{NodeId: other.ID})
		if !errors.Is(hastate.FromStatus(err), hastate.ErrPrecondition) || wantsReload(other) {
			t.Errorf("the repair of a node that has not diverged: %v", err)
		}

		// The operator decides.
		_, err = pb.NewClusterServiceClient(dial(t, leader)).DemoteMember(within(t),
			&pb.DemoteMemberRequest{NodeId: other.ID})
		if err != nil {
			t.Fatal(err)
		}
		wantDiverged(t, c, other, "a majority of the voters has other data")
		other.Stop()
	})
}

func TestDivergence_TheGateGoesOn(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		wait.Elapse(3 * time.Second)
		c.unnoticed(func() {
			corrupt(t, c.holder)
			c.Join("r", true) // it asks for a comparison
			wantDiverged(t, c.Cluster, c.holder, "a majority of the voters has other data")
			wait.Elapse(5 * time.Second)
		})
		c.wantProbe(c.holder, "/gate", http.StatusOK)
		c.wantProbe(c.holder, "/readyz", http.StatusServiceUnavailable)

		c.expectLeaseLoss()
		c.holder.Stop()
		c.holder.Start()
		c.WaitPrimary(c.epoch, c.Others(c.holder)...)
		if err := <-c.stream(c.holder); err != nil {
			t.Errorf("after a restart, the gate does not find the primary: %v", err)
		}
		repair(t, c.Cluster, c.holder, false)
		c.WaitReady()
	})
}

func TestDivergence_APurgeReachesTheKeptData(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		leader := c.WaitLeader()
		m := c.Others(leader)[0]
		purge := func() {
			conn := dial(t, leader)
			_, err := pb.NewSessionServiceClient(conn).Put(within(t), &pb.PutRequest{
				Session: &pb.Session{Id: "s", Labels: map[string]string{"user": "u"}},
			})
			if err == nil {
				_, err = pb.NewErasureServiceClient(conn).PurgeSessions(within(t),
					&pb.PurgeSessionsRequest{Selector: []string{"user=u"}})
			}
			if err != nil {
				t.Fatal(err)
			}
			wait.Elapse(5 * time.Second)
		}
		put(t, leader, "a", "first")
		purge()
		corrupt(t, m)
		put(t, leader, "b", "x")
		wait.Elapse(time.Second)
		m.Stop()
		m.Start()
		waitProblem(t, m, "diverged")
		kept := repair(t, c, m, false).GetKeptIn()
		wait.Elapse(15 * time.Second)
		if _, err := os.Stat(kept); err != nil {
			t.Errorf("an earlier purge has taken the kept data: %v", err)
		}
		purge()
		if _, err := os.Stat(kept); err == nil {
			t.Error("the kept data outlives a purge")
		}
	})
}

func TestDivergence_ARepairKeepsTheDataOfAnEarlierOne(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		lone, _, _ := splitHistory(t, c, 0)
		kept := filepath.Join(lone.Config().DataDir, "diverged-data")
		if err := os.Mkdir(kept, 0o700); err != nil {
			t.Fatal(err)
		}
		lone.Start()
		wantDiverged(t, c, lone, "(leader ")

		_, err := pb.NewRepairServiceClient(dial(t, c.WaitLeader(c.Others(lone)...))).RepairMember(within(t),
			&pb.RepairMemberRequest{NodeId: lone.ID})
		if !strings.Contains(fmt.Sprint(err), "earlier repair") {
			t.Errorf("the second repair: %v", err)
		}
		if err := os.Remove(kept); err != nil {
			t.Fatal(err)
		}
		repair(t, c, lone, false)
	})
}
