// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// withStar runs a test in the smallest cluster whose replicas do not greet each other. The first
// replica is the primary.
func withStar(t *testing.T, balance proxy.Balance, test func(*testing.T, *fleet)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, 9, balance)
		wait.Elapse(3 * time.Second)
		makePrimary(t, f.Cluster, f.replicas[0])
		wait.Elapse(3 * time.Second)
		test(t, f)
	})
}

// serve sends a request through the gate of each member.
func (f *fleet) serve(members ...*Member) {
	f.t.Helper()
	client := httpClient(f.t)
	for _, m := range members {
		err := f.ask(within(f.t), client, m.Node().GateAddress(), "question for "+m.ID, new(atomic.Int64))
		if err != nil {
			f.t.Fatalf("through %s: %v", m.ID, err)
		}
	}
}

// seesRunningReplicas returns a check that a member counts exactly the running replicas as
// reachable, and has their gates.
func (f *fleet) seesRunningReplicas(m *Member) func() error {
	api := pb.NewClusterServiceClient(dial(f.t, m))
	return func() error {
		wait.Elapse(100 * time.Millisecond)
		st, err := api.Status(f.t.Context(), &pb.StatusRequest{})
		for _, other := range f.replicas {
			reachable := slices.ContainsFunc(st.GetMembers(), func(s *pb.Member) bool {
				return s.GetNodeId() == other.ID && s.GetReachable()
			})
			hasGate := slices.ContainsFunc(st.GetGates(), func(g *pb.GateStatus) bool {
				return strings.HasSuffix(g.GetUrl(), other.Config().Gate.Listen)
			})
			if runs := other.Node() != nil; err != nil || reachable != runs || runs && !hasGate {
				return fmt.Errorf("%s sees %s as reachable: %t, has its gate: %t, error: %w",
					m.ID, other.ID, reachable, hasGate, err)
			}
		}
		return nil
	}
}

// move restarts a member with new addresses.
func (f *fleet) move(m *Member) {
	m.Crash()
	m.Config().Listen, m.Config().Gate.Listen = newAddress(f.t), newAddress(f.t)
	m.Start()
}

func TestStar_ReplicasFollowEachOther(t *testing.T) {
	withStar(t, "", func(t *testing.T, f *fleet) { //nolint:thelper // the body of the test
		watcher, moved, lost := f.replicas[1], f.replicas[2], f.replicas[3]
		sees := f.seesRunningReplicas(watcher)
		wait.Holds(t, 5*time.Second, sees)
		if n := f.Network.Sent(raftID(watcher), raftID(moved), peerpb.PeerService_Hello_FullMethodName); n > 3 {
			t.Errorf("one replica has greeted another %d times", n)
		}
		f.move(moved)
		wait.Until(t, 500*time.Millisecond, sees) // sooner than the next round
		makePrimary(t, f.Cluster, moved)
		f.serve(watcher)
		lost.Crash()
		wait.Until(t, 4*time.Second, sees)
	})
}

func TestStar_ServesWithoutAnyVoter(t *testing.T) {
	withStar(t, proxy.BalanceSpread, func(t *testing.T, f *fleet) { //nolint:thelper // the body of the test
		f.expectLeaseLoss()
		sees := f.seesRunningReplicas(f.replicas[1])
		for _, m := range f.voters {
			m.Crash()
		}
		wait.Holds(t, 12*time.Second, sees)
		f.serve(f.replicas[1])
		for _, m := range f.replicas[2:] { // some of them stand in for the voters
			f.move(m)
			wait.Until(t, 15*time.Second, sees)
			wait.Until(t, 15*time.Second, f.seesRunningReplicas(m))
		}
		f.serve(f.replicas[2], f.replicas[5])
		for _, m := range f.voters {
			m.Start()
		}
		f.WaitLeader()
		recorded(t, f.Cluster)
	})
}

func TestStar_RoutesByFailsafeRenewals(t *testing.T) {
	withStar(t, "", func(t *testing.T, f *fleet) { //nolint:thelper // the body of the test
		holder, epoch := f.WaitPrimary(0)
		for _, m := range f.voters {
			m.Log.Stall()
			defer m.Log.Heal()
		}
		wait.Elapse(4 * time.Second)
		f.serve(f.replicas[1], f.replicas[2], f.voters[0])
		if now, ok := primary(holder.Node()); !ok || now != epoch {
			t.Errorf("%s lost its lease of epoch %d", holder.ID, epoch)
		}
	})
}

func TestStar_ReplicaCutFromTheVotersFindsTheNewPrimary(t *testing.T) {
	withStar(t, "", func(t *testing.T, f *fleet) { //nolint:thelper // the body of the test
		f.expectLeaseLoss()
		cut := f.replicas[1]
		_, epoch := f.WaitPrimary(0)
		for _, m := range f.voters {
			f.Network.CutBoth(raftID(cut), raftID(m))
		}
		f.replicas[0].Crash()
		f.WaitPrimary(epoch, f.voters...)
		began := time.Now()
		f.serve(cut)
		if took := time.Since(began); took > 5*time.Second { // the clock is simulated
			t.Errorf("the request took %s", took)
		}
		f.Network.Heal()
	})
}
