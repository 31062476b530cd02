// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/consensus/raftnode"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/storage/datadir"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// peerThat answers Join as a test wants.
type peerThat struct {
	peerpb.UnimplementedPeerServiceServer
	id, cluster string
	older       bool
	join        func() (*peerpb.JoinResponse, error)
}

func (p peerThat) Hello(context.Context, *peerpb.HelloRequest) (*peerpb.HelloResponse, error) {
	reply := &peerpb.HelloResponse{NodeId: p.id, BootId: "b", ClusterId: p.cluster, HasState: p.cluster != ""}
	if !p.older {
		reply.FeatureLevel = feature.Highest
	}
	return reply, nil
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

// testNode is a Discovery over a real data directory and Raft, which serves no port.
type testNode struct {
	*Discovery
	close func()
}

// config is a Config and the path of its data directory.
type config struct {
	Config
	path string
}

func single(path string) config { return config{Config{NodeID: "n1", BootstrapExpect: 1}, path} }

func openNode(t *testing.T) testNode {
	t.Helper()
	return opens(t, config{Config{NodeID: "n2", BootstrapExpect: 3}, t.TempDir()})
}

func opens(t *testing.T, c config) testNode {
	t.Helper()
	c.Listen, c.Advertise, c.Profile, c.Clock, c.Logger = "127.0.0.1:0", "self:1", election.Lan.Name, clock.Boot{}, slog.New(
		slog.DiscardHandler,
	)
	c.Ready, c.OnHello, c.OnForget = func() (bool, string) {
		return true, ""
	}, func(*peerpb.HelloRequest) {}, func(string) {}
	var err error
	c.Dir, err = datadir.Open(
		datadir.Config{
			Path:   c.path,
			NodeID: c.NodeID,
			Clock:  c.Clock,
			Logger: c.Logger,
			Halt:   func(err error) { t.Error(err) },
		},
	)
	if err != nil {
		t.Fatal(err)
	}
	d := New(c.Config)
	r, err := raftnode.Open(raftnode.Config{
		NodeID:    c.NodeID,
		Dir:       c.Dir,
		Profile:   election.Lan,
		Snapshot:  raftnode.SnapshotPolicy{Interval: time.Hour},
		Suspended: d.Suspended,
		Clock:     c.Clock,
		Logger:    c.Logger,
	})
	if err != nil {
		t.Fatal(err)
	}
	d.Bind(r.Raft, r.Transport)
	closes := sync.OnceFunc(func() {
		if err := errors.Join(r.Close(), c.Dir.Close()); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(closes)
	return testNode{d, closes}
}
