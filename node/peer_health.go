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
	healthy, answered := n.checkPeers(ctx)
	if answered || n.gate == nil {
		return healthy
	}
	// This node is cut off, but the gate's port may still be open.
	ctx, cancel := context.WithTimeout(ctx, peerHealthTimeout)
	defer cancel()
	return n.gate.ReachesRemotePrimary(ctx)
}

func (n *Node) checkPeers(ctx context.Context) (healthy, answered bool) {
	ctx, cancel := context.WithTimeout(ctx, peerHealthTimeout)
	defer cancel()
	var found, responded atomic.Bool
	var calls sync.WaitGroup
	for _, m := range n.members.Members() {
		if m.GetNodeId() == n.cfg.NodeID || m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER {
			continue
		}
		calls.Go(func() {
			if n.peerIsHealthy(ctx, m.GetNodeId(), &responded) {
				found.Store(true)
				cancel()
			}
		})
	}
	calls.Wait()
	return found.Load(), responded.Load()
}

func (n *Node) peerIsHealthy(ctx context.Context, id string, responded *atomic.Bool) bool {
	conn, err := n.transport.Conn(raft.ServerID(id))
	if err != nil {
		return false
	}
	serving := func(service string) bool {
		resp, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{Service: service})
		if err == nil {
			responded.Store(true)
		}
		return resp.GetStatus() == healthpb.HealthCheckResponse_SERVING
	}
	for _, g := range n.machine.Groups() {
		loaded := map[string]bool{}
		for _, in := range n.machine.Instances(g.GetName()) {
			loaded[in.GetNodeId()] = in.GetState() == pb.InstanceState_INSTANCE_STATE_READY ||
				in.GetState() == pb.InstanceState_INSTANCE_STATE_WARM
		}
		theirs, has := loaded[id]
		if has && (!theirs || loaded[n.cfg.NodeID]) && !serving(api.HealthPrimary+"/"+g.GetName()) {
			return false
		}
	}
	return serving(api.HealthReady)
}
