// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/cluster/recovery"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

// awaitPlan waits until a node would carry out a recovery.
func awaitPlan(t *testing.T, conn *grpc.ClientConn) (plan *pb.RecoveryPlan, survivors []string) {
	t.Helper()
	wait.Until(t, Patience, func() error {
		resp, err := pb.NewRecoveryServiceClient(conn).PlanRecovery(within(t), &pb.PlanRecoveryRequest{})
		if plan = resp.GetPlan(); plan.GetRefusal() != "" {
			return errors.New(plan.GetRefusal())
		}
		return err
	})
	for _, s := range plan.GetSurvivors() {
		survivors = append(survivors, s.GetNodeId())
	}
	return plan, survivors
}

func recoverAt(t *testing.T, conn *grpc.ClientConn) *pb.RecoveryPlan {
	t.Helper()
	_, survivors := awaitPlan(t, conn)
	resp, err := pb.NewRecoveryServiceClient(conn).Recover(within(t), &pb.RecoverRequest{Survivors: survivors})
	if err != nil {
		t.Fatal(err)
	}
	return resp.GetPlan()
}

func crashAll(members ...*Member) {
	for _, m := range members {
		m.Crash()
	}
}

// putEverywhere writes a session and waits until the given members have applied it.
func putEverywhere(t *testing.T, id string, members ...*Member) {
	t.Helper()
	put(t, members[0], id, id)
	awaitSession(t, id, members...)
}

func awaitSession(t *testing.T, id string, members ...*Member) {
	t.Helper()
	for _, m := range members {
		conn := dial(t, m)
		wait.Until(t, Patience, func() error {
			got, err := read(within(t), conn, id)
			if err == nil && got != id {
				return fmt.Errorf("%s has %q for session %s", m.ID, got, id)
			}
			return err
		})
	}
}

func awaitProblem(t *testing.T, m *Member, text string) {
	t.Helper()
	wait.Until(t, Patience, func() error {
		if problems := strings.Join(m.Node().Problems(), "\n"); !strings.Contains(problems, text) {
			return fmt.Errorf("the problems of %s lack %q: %q", m.ID, text, problems)
		}
		return nil
	})
}

// The lost majority has granted and committed unseen, and later comes back as a whole.
func TestRecover_TwoOfThree(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		lost := []*Member{c.Members[0], c.Members[1]}
		survivor, sessions := c.Members[2], c.Client().Sessions(hastate.DefaultGroup)
		write := func(id string, epoch uint64) (uint64, error) {
			res, err := sessions.Put(within(t), &pb.PutRequest{
				Session: &pb.Session{Id: id, Value: []byte(id), Epoch: epoch},
			})
			return res.GetRevision(), err
		}
		seen := makePrimary(t, c, survivor)
		if _, err := write("kept", 0); err != nil {
			t.Fatal(err)
		}
		awaitSession(t, "kept", survivor)
		c.expectLeaseLoss()
		c.Network.Isolate(raftID(survivor))
		_, unseen := c.WaitPrimary(seen, lost...)
		unseenRevision, err := write("unseen", 0)
		if err != nil {
			t.Fatal(err)
		}
		crashAll(lost...)
		c.Network.Heal()

		process := survivor.Node()
		if plan := recoverAt(t, dial(t, survivor)); len(plan.GetLost()) != 2 || !plan.GetRecovered() {
			t.Errorf("plan: %v", plan)
		}
		_, epoch := c.WaitPrimary(unseen + recovery.Leap/2)
		if before := transition(t, survivor, epoch).GetEpochBefore(); before >= unseen {
			t.Errorf("the history says that epoch %d came before, which the survivor never saw granted", before)
		}
		awaitSession(t, "kept", survivor)
		if revision, err := write("after", epoch); err != nil || revision < unseenRevision+recovery.Leap/2 {
			t.Errorf("the running client wrote revision %d after %d: %v", revision, unseenRevision, err)
		}
		for _, old := range []uint64{seen, unseen} {
			if _, err := write("fenced", old); !errors.Is(err, hastate.ErrFenced) {
				t.Errorf("a write under epoch %d: %v", old, err)
			}
		}

		term := process.Raft().CurrentTerm()
		for _, m := range lost {
			m.Start()
		}
		for _, m := range lost {
			awaitProblem(t, m, "to rejoin, stop it, move its data directory aside")
		}
		awaitProblem(t, survivor, "which 'hactl recover' removed")
		vote := &peerpb.RequestVoteRequest{Term: 1 << 60, LeadershipTransfer: true}
		ctx := transport.Outgoing(within(t), process.Machine().ClusterID(), raftID(lost[0]), raftID(survivor))
		_, err = peerpb.NewRaftServiceClient(dial(t, survivor)).RequestVote(ctx, vote)
		if err == nil || !strings.Contains(err.Error(), "has separated it") {
			t.Errorf("a former member's request with a higher term: %v", err)
		}
		if now := process.Raft().CurrentTerm(); now != term || survivor.Node() != process {
			t.Errorf("the term went from %d to %d", term, now)
		}

		// They stay suspended when they restart out of reach, and keep their data.
		survivor.Stop()
		crashAll(lost...)
		for _, m := range lost {
			m.Start()
		}
		wait.Holds(t, 3*lan.Heartbeat, func() error {
			for _, m := range lost {
				if m.Node().Raft().State() == raft.Leader || m.Node().Raft().LastIndex() == 0 {
					return fmt.Errorf("%s leads, or has lost its log", m.ID)
				}
			}
			return nil
		})
		survivor.Start()
		for _, m := range lost {
			m.Crash()
			m.Wipe()
			m.Config().BootstrapExpect = 0
			m.Start()
		}
		awaitSession(t, "after", c.Members...)
		awaitVoters(t, survivor, 3)
	})
}

func awaitVoters(t *testing.T, m *Member, want int) {
	t.Helper()
	wait.Until(t, Patience, func() error {
		members := m.Node().Machine().Members()
		if len(members) != want ||
			slices.ContainsFunc(members, func(m *pb.Member) bool {
				return m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER
			}) {
			return fmt.Errorf("members: %v", members)
		}
		return nil
	})
}

func TestRecover_NewestLogWins(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 5, NoInstances: true})
		c.WaitLeader()
		behind, ahead := c.Members[0], c.Members[4]
		putEverywhere(t, "old", c.Members...)
		c.Network.Isolate(raftID(behind))
		c.WaitLeader(c.Others(behind)...)
		putEverywhere(t, "new", ahead)
		crashAll(c.Others(behind, ahead)...)
		c.Network.Heal()
		ahead.Crash() // the entry may then be in its log alone
		ahead.Start()
		if plan := recoverAt(t, dial(t, behind)); plan.GetSurvivors()[0].GetNodeId() != ahead.ID {
			t.Errorf("plan: %v", plan)
		}
		awaitSession(t, "new", behind, ahead)
		awaitVoters(t, behind, 2)
	})
}

func TestRecover_OnlyReplicas(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		voters := c.Running()
		_, before := c.WaitPrimary(0)
		replicas := []*Member{c.Join("r1", true), c.Join("r2", true)}
		putEverywhere(t, "kept", slices.Concat(voters, replicas)...)
		c.expectLeaseLoss()
		crashAll(voters...)
		recoverAt(t, dial(t, replicas[1]))
		awaitVoters(t, replicas[0], 2)
		c.WaitPrimary(before + recovery.Leap/2)
		// With the same flags, they stay voters over a restart. A second recovery works too.
		crashAll(replicas...)
		replicas[0].Start()
		replicas[1].Start()
		awaitSession(t, "kept", replicas...)
		awaitVoters(t, replicas[1], 2)
		replicas[0].Crash()
		recoverAt(t, dial(t, replicas[1]))
		c.WaitPrimary(before + 2*recovery.Leap)
	})
}

func TestRecover_Refusals(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		c.WaitLeader()
		putEverywhere(t, "kept", c.Members...)
		m := c.Members[0]
		refused := func(text string, survivors ...string) {
			t.Helper()
			_, err := pb.NewRecoveryServiceClient(dial(t, m)).Recover(within(t), &pb.RecoverRequest{
				Survivors: survivors,
			})
			if err == nil || !strings.Contains(err.Error(), text) {
				t.Fatalf("want %q: %v", text, err)
			}
		}
		refused("a quorum is reachable", "n1", "n2", "n3")
		crashAll(c.Others(m)...)
		awaitPlan(t, dial(t, m))
		refused("not those that were confirmed", "n1", "n2")
		c.Members[1].Start() // nothing has changed
		awaitSession(t, "kept", m)
	})
}

// A lease that the survivors never saw must be over before they can grant one.
func TestRecover_WaitsOutLeases(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitPrimary(0)
		m := c.Members[0]
		policy := &pb.GroupPolicy{TtlMs: uint32(2 * lan.Lease.Milliseconds())}
		wait.Until(t, Patience, func() error {
			_, err := pb.NewGroupServiceClient(dial(t, m)).Configure(within(t), &pb.ConfigureRequest{
				Group:  hastate.DefaultGroup,
				Policy: policy,
			})
			return err
		})
		putEverywhere(t, "configured", m)
		c.expectLeaseLoss()
		crashAll(c.Others(m)...)
		awaitPlan(t, dial(t, m))
		confirmed := node.Now()
		recoverAt(t, dial(t, m))
		if took := node.Now().Sub(confirmed); took < 2*lan.Lease {
			t.Errorf("there was a leader after %v, within the group's lease", took)
		}
	})
}

func TestRecover_Interrupted(t *testing.T) {
	t.Parallel()
	const generation = 1 << 20
	prepare := func(t *testing.T, m *Member) {
		t.Helper()
		survivor := pb.NewSurvivorServiceClient(dial(t, m))
		seen, err := survivor.Inspect(within(t), &pb.InspectRequest{})
		if err == nil {
			_, err = survivor.Prepare(within(t), &pb.PrepareRequest{
				Generation: generation,
				IfLastTerm: seen.GetNode().GetLastTerm(),
			})
		}
		if err != nil {
			t.Fatal(err)
		}
		awaitProblem(t, m, "if 'hactl recover' was interrupted, run it again")
	}
	for name, interrupt := range map[string]func(t *testing.T, c *Cluster, survivors []string){
		"one prepared": func(t *testing.T, c *Cluster, _ []string) {
			t.Helper()
			prepare(t, c.Members[1])
		},
		"all prepared, and a lost voter returns": func(t *testing.T, c *Cluster, _ []string) {
			t.Helper()
			prepare(t, c.Members[0])
			prepare(t, c.Members[1])
			c.Members[2].Start()
		},
		"after the leap": func(t *testing.T, c *Cluster, survivors []string) {
			t.Helper()
			ctx, cancel := context.WithCancel(t.Context())
			done, conn := make(chan error), dial(t, c.Members[0])
			go func() {
				_, err := pb.NewRecoveryServiceClient(conn).Recover(ctx, &pb.RecoverRequest{Survivors: survivors})
				done <- err
			}()
			wait.Until(t, Patience, func() error {
				if c.Member(survivors[0]).Node().Raft().LastIndex() < recovery.Leap {
					return errors.New("no leap yet")
				}
				return nil
			})
			cancel()
			<-done
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := New(t, Options{Nodes: 5, NoInstances: true})
				c.WaitLeader()
				putEverywhere(t, "kept", c.Members...)
				crashAll(c.Members[2:]...)
				_, survivors := awaitPlan(t, dial(t, c.Members[0]))
				interrupt(t, c, survivors)
				for _, m := range c.Members[:2] {
					m.Crash()
					m.Start()
				}
				seen, err := pb.NewSurvivorServiceClient(dial(t, c.Member(survivors[0]))).Inspect(
					within(t),
					&pb.InspectRequest{},
				)
				if err != nil {
					t.Fatal(err)
				}
				if len(seen.GetMembers()) == len(c.Members) { // otherwise it finished before the interruption
					recoverAt(t, dial(t, c.Members[1]))
				}
				awaitSession(t, "kept", c.Running()...)
				awaitVoters(t, c.Members[0], len(c.Running()))
			})
		})
	}
}

func TestRecover_WithRolesIsAudited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSecureCluster(t)
		c.enforce(true)
		m := c.WaitLeader()
		crashAll(c.Others(m)...)
		_, err := pb.NewRecoveryServiceClient(c.dial(m, c.issue("bob", auth.Operator))).Recover(within(t),
			&pb.RecoverRequest{Survivors: []string{m.ID}})
		if err == nil {
			t.Error("an operator has recovered the cluster")
		}
		recoverAt(t, c.dial(m, c.admin))
		wait.Until(t, Patience, func() error {
			resp, err := pb.NewAuditServiceClient(c.dial(m, c.admin)).ListAudit(within(t), &pb.ListAuditRequest{})
			if !slices.ContainsFunc(resp.GetEntries(), func(e *pb.AuditEntry) bool {
				return strings.Contains(strings.ToLower(e.GetAction()), "recover") && e.GetRole() == "admin"
			}) {
				return errors.Join(fmt.Errorf("audit trail: %v", resp), err)
			}
			return nil
		})
	})
}
