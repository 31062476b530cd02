// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"fmt"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
)

// peers calls the PeerService of any node for the coordinator.
type peers struct{ n *Node }

// ask calls one method: directly on this node, else over the transport's control connection.
func ask[Req, Resp any](ctx context.Context, n *Node, id string, req Req,
	local func(peerpb.PeerServiceServer, context.Context, Req) (*Resp, error),
	remote func(peerpb.PeerServiceClient, context.Context, Req, ...grpc.CallOption) (*Resp, error),
) (*Resp, error) {
	if id == n.cfg.NodeID {
		return local(n.services.Peer(), ctx, req)
	}
	conn, err := n.transport.Conn(raft.ServerID(id))
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", id, err)
	}
	resp, err := remote(peerpb.NewPeerServiceClient(conn), ctx, req)
	return resp, hastate.FromStatus(err)
}

func (p peers) Canvass(ctx context.Context, id string, req *peerpb.CanvassRequest) (*peerpb.CanvassResponse, error) {
	return ask(ctx, p.n, id, req, peerpb.PeerServiceServer.Canvass, peerpb.PeerServiceClient.Canvass)
}

func (p peers) Nominate(ctx context.Context, id string, req *peerpb.NominateRequest) (*peerpb.NominateResponse, error) {
	if !p.n.consensus.Serving() { // it may have been replaced, and would wake standbys and refuse promises for nothing
		return &peerpb.NominateResponse{Reason: "a Raft log write is stalled on the leader"}, nil
	}
	return ask(ctx, p.n, id, req, peerpb.PeerServiceServer.Nominate, peerpb.PeerServiceClient.Nominate)
}

func (p peers) Granted(ctx context.Context, id string, req *peerpb.GrantedRequest) (*peerpb.GrantedResponse, error) {
	return ask(ctx, p.n, id, req, peerpb.PeerServiceServer.Granted, peerpb.PeerServiceClient.Granted)
}

func (p peers) Fence(ctx context.Context, id string, req *peerpb.FenceRequest) (*peerpb.FenceResponse, error) {
	return ask(ctx, p.n, id, req, peerpb.PeerServiceServer.Fence, peerpb.PeerServiceClient.Fence)
}

func (p peers) CancelDrain(
	ctx context.Context,
	id string,
	req *peerpb.CancelDrainRequest,
) (*peerpb.CancelDrainResponse, error) {
	return ask(ctx, p.n, id, req, peerpb.PeerServiceServer.CancelDrain, peerpb.PeerServiceClient.CancelDrain)
}
