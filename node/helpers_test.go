// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestMain(m *testing.M) {
	// Most tests wait for elections and use little CPU.
	wait.SetParallel(8)
	goleak.VerifyTestMain(m)
}

// peerThat answers Join as a test wants.
type peerThat struct {
	peerpb.UnimplementedPeerServiceServer
	id   string
	join func() (*peerpb.JoinResponse, error)
}

func (p peerThat) Hello(context.Context, *peerpb.HelloRequest) (*peerpb.HelloResponse, error) {
	return &peerpb.HelloResponse{NodeId: p.id, BootId: "b", FeatureLevel: feature.Highest}, nil
}

func (p peerThat) Join(context.Context, *peerpb.JoinRequest) (*peerpb.JoinResponse, error) {
	reply, err := p.join()
	return reply, hastate.ToStatus(err)
}

func servePeer(t *testing.T, p peerThat) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server, done := grpc.NewServer(), make(chan struct{})
	peerpb.RegisterPeerServiceServer(server, p)
	go func() {
		defer close(done)
		_ = server.Serve(l) // it ends with Stop
	}()
	t.Cleanup(func() {
		server.Stop()
		<-done
	})
	return l.Addr().String()
}

func openNode(t *testing.T) *Node {
	t.Helper()
	n, err := Open(Config{NodeID: "n2", DataDir: t.TempDir(), Listen: "127.0.0.1:0", BootstrapExpect: 3})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	})
	return n
}

// runs runs a node until stop is called or the test ends. The test fails if Run returns an error.
func runs(t *testing.T, n *Node) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	return stop
}

func becomesReady(t *testing.T, n *Node) {
	t.Helper()
	wait.Until(t, time.Minute, func() error {
		if ready, why := n.Ready(); !ready {
			return errors.New(why)
		}
		return nil
	})
}
