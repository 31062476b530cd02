// SPDX-License-Identifier: Apache-2.0

package node_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// scheduler is a minimal InstanceService: it implements only Promote and Demote. It does not
// count its lease, so it must exit when its node does.
type scheduler struct {
	pb.UnimplementedInstanceServiceServer
	started chan struct{} // closed at the first promotion

	mu      sync.Mutex
	epoch   uint64 // the highest epoch seen
	primary bool
	once    sync.Once
}

func (s *scheduler) Promote(_ context.Context, req *pb.PromoteRequest) (*pb.PromoteResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// An epoch that has been demoted never comes back.
	if req.GetEpoch() < s.epoch || req.GetEpoch() == s.epoch && !s.primary {
		return nil, hastate.ToStatus(&hastate.FencedError{
			Group:       req.GetGroup(),
			Epoch:       req.GetEpoch(),
			NewestEpoch: s.epoch,
		})
	}
	s.epoch, s.primary = req.GetEpoch(), true
	s.once.Do(func() { close(s.started) })
	return &pb.PromoteResponse{State: pb.InstanceState_INSTANCE_STATE_READY}, nil
}

func (s *scheduler) Demote(_ context.Context, req *pb.DemoteRequest) (*pb.DemoteResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if req.GetEpoch() < s.epoch {
		return nil, hastate.ToStatus(&hastate.FencedError{
			Group:       req.GetGroup(),
			Epoch:       req.GetEpoch(),
			NewestEpoch: s.epoch,
		})
	}
	// A real service stops its work here, and returns only when it has stopped.
	s.epoch, s.primary = req.GetEpoch(), false
	return &pb.DemoteResponse{State: pb.InstanceState_INSTANCE_STATE_READY}, nil
}

// A program embeds a node and is its own instance, so that one replica of it is active at a time.
func Example() {
	dir, err := os.MkdirTemp("", "hastate-example-")
	if err != nil {
		panic(err)
	}
	defer func() { _ = os.RemoveAll(dir) }()

	// Without WatchStatus, the node polls the standard health service.
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	s := &scheduler{started: make(chan struct{})}
	server := grpc.NewServer()
	pb.RegisterInstanceServiceServer(server, s)
	grpc_health_v1.RegisterHealthServer(server, health.NewServer())
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()

	n, err := node.Open(node.Config{
		NodeID: "n1", DataDir: dir, Listen: "127.0.0.1:0",
		BootstrapExpect: 1, // in production 3, with Join
		Instances: []node.InstanceConfig{{
			Group:   "scheduler",
			Address: listener.Addr().String(),
			Attach:  instance.Config{Kind: instance.KindGRPC, Target: listener.Addr().String()},
		}},
	})
	if err != nil {
		panic(err)
	}

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	go func() {
		<-s.started
		fmt.Println("promoted")
		stop() // a real program stops on SIGTERM
	}()

	err = n.Run(ctx) // demotes the instance before it returns
	if errors.As(err, new(*node.StalledError)) {
		panic(err) // the disk hangs, and so would Close
	}
	fmt.Println("stopped:", errors.Join(err, n.Close()))
	s.mu.Lock()
	defer s.mu.Unlock()
	fmt.Println("primary:", s.primary)
	// Output:
	// promoted
	// stopped: <nil>
	// primary: false
}
