// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/impairment"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// openImpairment connects what the gates observe to elections and status.
func (n *Node) openImpairment() {
	n.impairment = &impairment.Monitor{
		NodeID: n.cfg.NodeID, Group: n.machine.Group, RouteProblem: n.routes.InstanceProblem,
		Holders: n.holders,
		OtherGates: func() (ids []string) {
			for _, g := range n.knownGates() {
				if g.NodeID != n.cfg.NodeID && !g.Silent {
					ids = append(ids, g.NodeID)
				}
			}
			return ids
		},
		Stale: func() string {
			if _, leader := n.Leader(); leader != "" {
				return n.unusableStandby("")
			}
			return ""
		},
		Replace: func(ctx context.Context, group string) {
			if _, leader := n.Leader(); leader != "" {
				n.sendHealth(ctx, leader, &peerpb.ReportHealthRequest{
					Report: &peerpb.ReportHealthRequest_ImpairedGroup{ImpairedGroup: group},
				})
			}
		},
		Record: func(ctx context.Context, report *pb.ReportService) bool {
			_, err := n.proposer.Propose(ctx, &pb.Command{Op: &pb.Command_ReportService{ReportService: report}})
			return err == nil
		},
	}
	peerpb.RegisterGateHealthServiceServer(n.grpcServer, gateHealthServer{receive: n.receiveHealth})
	if n.routes != nil {
		n.routes.Report = func(ctx context.Context, to string, reachable bool) {
			n.sendHealth(ctx, to, &peerpb.ReportHealthRequest{
				Report: &peerpb.ReportHealthRequest_GateReachable{GateReachable: reachable},
			})
		}
	}
	if len(n.holders) > 0 {
		n.tasks.Add(tasks.NodeOptional, "check that instances serve clients", n.impairment.Run)
	}
}

// sendHealth does not retry, because reports repeat.
func (n *Node) sendHealth(ctx context.Context, to string, req *peerpb.ReportHealthRequest) {
	req.NodeId = n.cfg.NodeID
	if to == n.cfg.NodeID {
		n.receiveHealth(req)
		return
	}
	conn, err := n.transport.Conn(raft.ServerID(to))
	if err == nil {
		_, err = peerpb.NewGateHealthServiceClient(conn).ReportHealth(ctx, req)
	}
	if err != nil {
		n.log.Debug("cannot send a health report", "peer", to, "error", err)
	}
}

func (n *Node) receiveHealth(req *peerpb.ReportHealthRequest) {
	switch report := req.GetReport().(type) {
	case *peerpb.ReportHealthRequest_GateReachable:
		n.impairment.GateReachable(req.GetNodeId(), report.GateReachable)
	case *peerpb.ReportHealthRequest_ImpairedGroup:
		if c := n.coordinator.Load(); c != nil {
			c.ReplaceImpaired(report.ImpairedGroup)
		}
	case *peerpb.ReportHealthRequest_QueuedGroup:
		if s := n.spares[report.QueuedGroup]; s != nil {
			s.observer.NoteQueue()
		}
	}
}

type gateHealthServer struct {
	peerpb.UnimplementedGateHealthServiceServer
	receive func(*peerpb.ReportHealthRequest)
}

func (s gateHealthServer) ReportHealth(
	_ context.Context,
	req *peerpb.ReportHealthRequest,
) (*peerpb.ReportHealthResponse, error) {
	s.receive(req)
	return &peerpb.ReportHealthResponse{}, nil
}
