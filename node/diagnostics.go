// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/observe/diagnostics"
	"github.com/hastate/hastate/internal/observe/trend"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// openDiagnostics adds the service and the task behind the dashboard's plots and "hactl debug".
func (n *Node) openDiagnostics() {
	sampler := trend.Sampler{
		NodeID:  n.cfg.NodeID,
		Record:  &n.trend,
		Members: n.members.Members,
		Status:  n.services.PassiveStatus,
		Fetch:   n.fetchTrend,
		Logger:  n.log,
	}
	pb.RegisterDiagnosticsServiceServer(n.grpcServer, diagnostics.Server{
		Trend:         sampler,
		Metrics:       n.httpServer.Registry,
		Configuration: n.cfg.DebugConfig,
	})
	n.tasks.Add(tasks.NodeOptional, "record the last hours", sampler.Run)
}

func (n *Node) fetchTrend(ctx context.Context, nodeID, group string) (*pb.GetTrendResponse, error) {
	conn, err := n.transport.Conn(raft.ServerID(nodeID))
	if err != nil {
		return nil, err
	}
	return pb.NewDiagnosticsServiceClient(conn).GetTrend(ctx, &pb.GetTrendRequest{Group: group})
}
