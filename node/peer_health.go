// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hastate/hastate/internal/api"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// peerHealthTimeout leaves a probe time for its other checks.
const peerHealthTimeout = 500 * time.Millisecond

// healthyPeer reports whether another voter is ready, and has no model server or one that is better
// off than this node's. Two nodes therefore never both leave the Service in favor of each other.
func (n *Node) healthyPeer(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, peerHealthTimeout)
	defer cancel()
	var found atomic.Bool
	var calls sync.WaitGroup
	for _, m := range n.members.Members() {
		if m.GetNodeId() == n.cfg.NodeID || m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER {
			continue
		}
		calls.Go(func() {
			if n.peerIsHealthy(ctx, m.GetNodeId()) {
				found.Store(true)
				cancel()
			}
		})
	}
	calls.Wait()
	return found.Load()
}

func (n *Node) peerIsHealthy(ctx context.Context, id string) bool {
	conn, err := n.transport.Conn(raft.ServerID(id))
	if err != nil {
		return false
	}
	serving := func(service string) bool {
		resp, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{Service: service})
		return err == nil && resp.GetStatus() == healthpb.HealthCheckResponse_SERVING
	}
	for _, g := range n.machine.Groups() {
		loaded := map[string]bool{}
		for _, in := range n.machine.Instances(g.GetName()) {
			loaded[in.GetNodeId()] = in.GetState() == pb.InstanceState_INSTANCE_STATE_READY || in.GetState() == pb.InstanceState_INSTANCE_STATE_WARM
		}
		if theirs, has := loaded[id]; has && (!theirs || loaded[n.cfg.NodeID]) && !serving(api.HealthPrimary+"/"+g.GetName()) {
			return false
		}
	}
	return serving(api.HealthReady)
}
