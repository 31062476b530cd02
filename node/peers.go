// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"fmt"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// peers calls the PeerService of any node for the coordinator.
type peers struct{ n *Node }

// ask calls one method: directly on this node, else over the transport's control connection.
func ask[Req, Resp any](ctx context.Context, n *Node, id string, req Req,
	local func(pb.PeerServiceServer, context.Context, Req) (*Resp, error),
	remote func(pb.PeerServiceClient, context.Context, Req, ...grpc.CallOption) (*Resp, error),
) (*Resp, error) {
	if id == n.cfg.NodeID {
		return local(n.services.Peer(), ctx, req)
	}
	conn, err := n.transport.Conn(raft.ServerID(id))
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", id, err)
	}
	resp, err := remote(pb.NewPeerServiceClient(conn), ctx, req)
	return resp, hastate.FromStatus(err)
}

func (p peers) Canvass(ctx context.Context, id string, req *pb.CanvassRequest) (*pb.CanvassResponse, error) {
	return ask(ctx, p.n, id, req, pb.PeerServiceServer.Canvass, pb.PeerServiceClient.Canvass)
}

func (p peers) Nominate(ctx context.Context, id string, req *pb.NominateRequest) (*pb.NominateResponse, error) {
	if !p.n.consensus.Serving() { // it may have been replaced, and would wake standbys and refuse promises for nothing
		return &pb.NominateResponse{Reason: "a Raft log write is stalled on the leader"}, nil
	}
	return ask(ctx, p.n, id, req, pb.PeerServiceServer.Nominate, pb.PeerServiceClient.Nominate)
}

func (p peers) Granted(ctx context.Context, id string, req *pb.GrantedRequest) (*pb.GrantedResponse, error) {
	return ask(ctx, p.n, id, req, pb.PeerServiceServer.Granted, pb.PeerServiceClient.Granted)
}

func (p peers) Fence(ctx context.Context, id string, req *pb.FenceRequest) (*pb.FenceResponse, error) {
	return ask(ctx, p.n, id, req, pb.PeerServiceServer.Fence, pb.PeerServiceClient.Fence)
}

func (p peers) CancelDrain(
	ctx context.Context,
	id string,
	req *pb.CancelDrainRequest,
) (*pb.CancelDrainResponse, error) {
	return ask(ctx, p.n, id, req, pb.PeerServiceServer.CancelDrain, pb.PeerServiceClient.CancelDrain)
}
