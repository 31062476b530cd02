// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"context"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// yieldHeartbeats is for how many heartbeat timeouts a restarted node leaves elections to others.
const yieldHeartbeats = 4

// Describe returns this node's fitness to lead.
func (n *Node) Describe() *pb.DescribeNodeResponse {
	return &pb.DescribeNodeResponse{
		UptimeMs:     clock.Millis(n.cfg.Clock.Now().Sub(n.started)),
		LogLatencyMs: clock.Millis(n.logs.Latency()),
		CanLead:      n.participates(),
	}
}

// DescribePeer asks another node for its description.
func (n *Node) DescribePeer(ctx context.Context, id string) (*pb.DescribeNodeResponse, error) {
	conn, err := n.Transport.Conn(raft.ServerID(id))
	if err != nil {
		return nil, err
	}
	return pb.NewLeaseServiceClient(conn).DescribeNode(ctx, &pb.DescribeNodeRequest{})
}

// PossibleLeaders returns the other voters that respond promptly and can lead, by ID.
func (n *Node) PossibleLeaders(ctx context.Context) map[string]*pb.DescribeNodeResponse {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.Profile.Heartbeat/2)
	defer cancel()
	var calls sync.WaitGroup
	var mu sync.Mutex
	found := map[string]*pb.DescribeNodeResponse{}
	for _, id := range n.voters() {
		if id == n.cfg.NodeID {
			continue
		}
		calls.Go(func() {
			if d, err := n.DescribePeer(ctx, id); err == nil && d.GetCanLead() {
				mu.Lock()
				defer mu.Unlock()
				found[id] = d
			}
		})
	}
	calls.Wait()
	return found
}

// yields reports whether this node has just restarted, and the voters that have run for longer
// form a quorum. Followers still grant pre-votes to their last leader, so a leader in a crash loop
// would otherwise win every election, and no lease outlasts several in a row.
func (n *Node) yields() bool {
	<-n.raftReady
	if !n.cfg.Dir.HadState || n.cfg.Clock.Now().Sub(n.started) > yieldHeartbeats*n.cfg.Profile.Heartbeat {
		return false
	}
	older := 0
	for _, d := range n.PossibleLeaders(context.Background()) {
		if d.GetUptimeMs() > n.Describe().GetUptimeMs() {
			older++
		}
	}
	return older > len(n.voters())/2
}
