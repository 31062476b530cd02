// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// calm is a node whose group has one primary for ever.
type calm struct {
	pb.UnimplementedGroupServiceServer
	begun, ended chan struct{}
}

var calmPrimary = &pb.Primary{
	Group:      "g",
	NodeId:     "n1",
	Epoch:      1,
	Phase:      pb.GroupPhase_GROUP_PHASE_SERVING,
	ValidForMs: 3_600_000,
}

func (calm) GetPrimary(context.Context, *pb.GetPrimaryRequest) (*pb.GetPrimaryResponse, error) {
	return &pb.GetPrimaryResponse{Primary: calmPrimary}, nil
}

func (n calm) Watch(_ *pb.WatchRequest, s grpc.ServerStreamingServer[pb.WatchResponse]) error {
	n.begun <- struct{}{}
	beat := time.NewTicker(5 * time.Millisecond)
	defer beat.Stop()
	for s.Send(&pb.WatchResponse{Primary: calmPrimary, Heartbeat: true}) == nil {
		<-beat.C
	}
	n.ended <- struct{}{}
	return nil
}

// watched asks for the primary until a watch has begun.
func (n calm) watched(t *testing.T, c *Client) {
	t.Helper()
	wait.Until(t, 10*time.Second, func() error {
		if _, err := c.Primary(t.Context(), "g"); err != nil {
			return err
		}
		select {
		case <-n.begun:
			return nil
		default:
			return errors.New("the group is not watched")
		}
	})
}

// calmClient is a client of a calm node with a clock of its own, and what stops the node.
func calmClient(t *testing.T) (node calm, c *Client, clock *atomic.Int64, stop func()) {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	node, server := calm{begun: make(chan struct{}, 9), ended: make(chan struct{}, 9)}, grpc.NewServer()
	pb.RegisterGroupServiceServer(server, node)
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	stop = sync.OnceFunc(func() {
		server.Stop()
		<-served
	})
	t.Cleanup(stop)
	if c, err = Dial(Options{Endpoints: []string{listener.Addr().String()}}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	clock = new(atomic.Int64)
	c.now = func() time.Duration { return time.Duration(clock.Load()) }
	return node, c, clock, stop
}

// TestClient_Primary_WatchesWhileUsed: the watch behind the cache begins with its use, ends when
// nobody asks any more, and comes back with the next use.
func TestClient_Primary_WatchesWhileUsed(t *testing.T) {
	node, c, clock, _ := calmClient(t)
	for range 2 {
		node.watched(t, c)
		select {
		case <-node.ended:
			t.Fatal("the watch has ended while the cache was in use")
		default:
		}
		clock.Add(int64(freshIdle + 1))
		<-node.ended
	}
}

// TestClient_Primary_WatchOfALostCluster: a cluster that is gone is not looked for on behalf of a
// cache that nobody asks.
func TestClient_Primary_WatchOfALostCluster(t *testing.T) {
	node, c, clock, stop := calmClient(t)
	node.watched(t, c)
	stop()
	clock.Add(int64(freshIdle + 1))
	wait.Until(t, 10*time.Second, func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.fresh != 0 {
			return errors.New("the group is watched still")
		}
		return nil
	})
}

// TestClient_Primary_WatchesAreLimited: a client that asks for many groups keeps a stream for some
// of them.
func TestClient_Primary_WatchesAreLimited(t *testing.T) {
	_, c, _, _ := calmClient(t)
	c.mu.Lock()
	c.fresh = maxFresh
	c.mu.Unlock()
	for range 3 {
		if _, err := c.Primary(t.Context(), "g"); err != nil {
			t.Fatal(err)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.groups["g"].watched {
		t.Error("one more is watched")
	}
}

// TestClient_Primary_OutlastsTheSharedQuestion: who joins a question whose time is over a moment
// later still has the time of its own context.
func TestClient_Primary_OutlastsTheSharedQuestion(t *testing.T) {
	_, c, _, _ := calmClient(t)
	old := &groupCache{asking: &question{done: make(chan struct{})}}
	c.groups["g"] = old
	var over sync.Once
	c.now = func() time.Duration { // called before the question is joined, with c.mu held
		over.Do(func() {
			go func() {
				c.mu.Lock()
				defer c.mu.Unlock()
				q := old.asking
				old.asking, q.err = nil, context.DeadlineExceeded
				close(q.done)
			}()
		})
		return 0
	}
	if p, err := c.Primary(t.Context(), "g"); err != nil || p.Epoch != 1 {
		t.Errorf("got %+v, %v", p, err)
	}
}
