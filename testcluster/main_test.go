// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime/debug"
	"testing"

	"github.com/hashicorp/raft"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/testutil/memnet"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestMain connects the tests to the in-memory network. Each runs under synctest.Test, so load
// cannot expire a lease. If a test hangs, look in the stack dump for a goroutine that waits for a
// sync.Mutex or a real socket: both stop fake time.
func TestMain(m *testing.M) {
	memnet.Install()
	debug.SetGCPercent(400) // on fake time, the tests are bound by CPU
	goleak.VerifyTestMain(m)
}

// lan is the default profile, which the tests use.
var lan = election.Lan

// httpClient returns a client on the in-memory network.
func httpClient(tb testing.TB) *http.Client {
	tb.Helper()
	dial := func(ctx context.Context, _, address string) (net.Conn, error) {
		return sockets.Dial(ctx, &net.Dialer{}, address)
	}
	client := &http.Client{Transport: &http.Transport{DialContext: dial, MaxIdleConnsPerHost: 100}}
	tb.Cleanup(client.CloseIdleConnections)
	return client
}

// httpServer starts a server on the in-memory network.
func httpServer(tb testing.TB, handler http.Handler) *httptest.Server {
	tb.Helper()
	l, err := sockets.Listen("127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: handler}}
	server.Start()
	tb.Cleanup(server.Close)
	tb.Cleanup(server.CloseClientConnections)
	return server
}

// dial connects to one member's API.
func dial(t *testing.T, m *Member) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+m.Config().Listen, sockets.GRPCDialer(),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := conn.Close(); err != nil {
			t.Errorf("close connection: %v", err)
		}
	})
	return conn
}

// within is the context of one test's calls.
func within(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), Patience)
	t.Cleanup(cancel)
	return ctx
}

// transition finds the record of an epoch in a member's history.
func transition(t *testing.T, m *Member, epoch uint64) *pb.Transition {
	t.Helper()
	for _, tr := range m.Node().Machine().History(hastate.DefaultGroup, 100) {
		if tr.GetEpoch() == epoch {
			return tr
		}
	}
	t.Fatalf("%s has no transition to epoch %d", m.ID, epoch)
	return nil
}

func raftID(m *Member) raft.ServerID { return raft.ServerID(m.ID) }

// makeLead transfers leadership to a member.
func makeLead(t *testing.T, c *Cluster, to *Member) {
	t.Helper()
	if leader := c.WaitLeader(); leader != to {
		if err := leader.Node().TransferLeadership(within(t), to.ID); err != nil {
			t.Fatalf("transfer leadership to %s: %v", to.ID, err)
		}
	}
	if leader := c.WaitLeader(); leader != to {
		t.Fatalf("%s leads after a transfer to %s", leader.ID, to.ID)
	}
}

// makePrimary makes a member the primary, and returns its epoch.
func makePrimary(t *testing.T, c *Cluster, to *Member) uint64 {
	t.Helper()
	c.WaitReady()
	holder, epoch := c.WaitPrimary(0)
	if holder == to {
		return epoch
	}
	_, err := pb.NewGroupServiceClient(dial(t, to)).Switchover(within(t), &pb.SwitchoverRequest{
		To:     to.ID,
		Reason: "test",
	})
	if err != nil {
		t.Fatalf("switchover to %s: %v", to.ID, err)
	}
	_, epoch = c.WaitPrimary(epoch)
	return epoch
}

// ordered runs an operator's command against the current primary. It must succeed at the first
// attempt.
func ordered(t *testing.T, c *Cluster, order func(primary *Member, epoch uint64) error) {
	t.Helper()
	holder, epoch := c.WaitPrimary(0)
	if err := order(holder, epoch); err != nil {
		t.Fatal(err)
	}
	c.WaitPrimary(epoch)
}

// replaced is the transition that followed an epoch.
func replaced(t *testing.T, m *Member, epoch uint64) *pb.Transition {
	t.Helper()
	for _, tr := range m.Node().Machine().History(hastate.DefaultGroup, 100) {
		if tr.GetEpochBefore() == epoch {
			return tr
		}
	}
	t.Fatalf("%s has no transition from epoch %d", m.ID, epoch)
	return nil
}

// reasons are why the group has moved since an epoch, the newest first.
func reasons(c *Cluster, epoch uint64) []string {
	p, _ := c.WaitPrimary(0) // all have its transition, and those before
	var all []string
	for _, tr := range p.Node().Machine().History(hastate.DefaultGroup, 100) {
		if tr.GetEpochBefore() >= epoch {
			all = append(all, tr.GetReason())
		}
	}
	return all
}

// stays checks that a holder keeps its lease for so long that it must have renewed it, and that all
// nodes agree.
func stays(t *testing.T, c *Cluster, holder *Member, epoch uint64) {
	t.Helper()
	wait.Holds(t, 2*c.options.Profile.Lease, func() error {
		if now, ok := primary(holder.Node()); !ok || now != epoch {
			return fmt.Errorf("%s lost its lease of epoch %d", holder.ID, epoch)
		}
		return nil
	})
	if p, now := c.WaitPrimary(0); p != holder || now != epoch {
		t.Fatalf("the primary moved from %s: %v", holder.ID, replaced(t, p, epoch))
	}
}

// put writes a session at one member, over and over until that is acknowledged.
func put(t *testing.T, m *Member, id, value string) {
	t.Helper()
	conn := dial(t, m)
	ctx := within(t)
	wait.Until(t, Patience, func() error { return tryPut(ctx, conn, id, value) })
}

func tryPut(ctx context.Context, conn grpc.ClientConnInterface, id, value string) error {
	_, err := pb.NewSessionServiceClient(conn).Put(ctx, &pb.PutRequest{
		Session: &pb.Session{Id: id, Value: []byte(value)},
	})
	return hastate.FromStatus(err)
}

// read reads a session at one member, linearizably; found is its value.
func read(ctx context.Context, conn grpc.ClientConnInterface, id string) (found string, err error) {
	reply, err := pb.NewSessionServiceClient(conn).Get(ctx, &pb.GetRequest{
		Id:    id,
		Level: pb.ReadLevel_READ_LEVEL_LINEARIZABLE,
	})
	return string(reply.GetSession().GetValue()), hastate.FromStatus(err)
}
