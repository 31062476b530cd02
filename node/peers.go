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

// peers asks other nodes, over the transport's control connections, and this
// node itself without a network.
type peers struct{ n *Node }

// client is the PeerService of another node.
func (p *peers) client(id string) (pb.PeerServiceClient, error) {
	conn, err := p.n.transport.Conn(raft.ServerID(id))
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", id, err)
	}
	return pb.NewPeerServiceClient(conn), nil
}

// ask calls one method of PeerService on a node: locally if it is this one.
func ask[Req, Resp any](ctx context.Context, p *peers, id string, req Req,
	local func(pb.PeerServiceServer) func(context.Context, Req) (Resp, error),
	remote func(pb.PeerServiceClient) func(context.Context, Req, ...grpc.CallOption) (Resp, error),
) (Resp, error) {
	if id == p.n.cfg.NodeID {
		return local(p.n.services.Peer())(ctx, req)
	}
	client, err := p.client(id)
	if err != nil {
		var none Resp
		return none, err
	}
	resp, err := remote(client)(ctx, req)
	return resp, hastate.FromStatus(err)
}

// Canvass asks how an instance stands as a candidate.
func (p *peers) Canvass(ctx context.Context, id string, req *pb.CanvassRequest) (*pb.CanvassResponse, error) {
	return ask(ctx, p, id, req,
		func(s pb.PeerServiceServer) func(context.Context, *pb.CanvassRequest) (*pb.CanvassResponse, error) {
			return s.Canvass
		},
		func(c pb.PeerServiceClient) func(context.Context, *pb.CanvassRequest, ...grpc.CallOption) (*pb.CanvassResponse, error) {
			return c.Canvass
		})
}

// Nominate asks a candidate for its consent.
func (p *peers) Nominate(ctx context.Context, id string, req *pb.NominateRequest) (*pb.NominateResponse, error) {
	return ask(ctx, p, id, req,
		func(s pb.PeerServiceServer) func(context.Context, *pb.NominateRequest) (*pb.NominateResponse, error) {
			return s.Nominate
		},
		func(c pb.PeerServiceClient) func(context.Context, *pb.NominateRequest, ...grpc.CallOption) (*pb.NominateResponse, error) {
			return c.Nominate
		})
}

// Granted tells a candidate that its grant has committed.
func (p *peers) Granted(ctx context.Context, id string, req *pb.GrantedRequest) (*pb.GrantedResponse, error) {
	return ask(ctx, p, id, req,
		func(s pb.PeerServiceServer) func(context.Context, *pb.GrantedRequest) (*pb.GrantedResponse, error) {
			return s.Granted
		},
		func(c pb.PeerServiceClient) func(context.Context, *pb.GrantedRequest, ...grpc.CallOption) (*pb.GrantedResponse, error) {
			return c.Granted
		})
}

// Fence asks the holder to give up.
func (p *peers) Fence(ctx context.Context, id string, req *pb.FenceRequest) (*pb.FenceResponse, error) {
	return ask(ctx, p, id, req,
		func(s pb.PeerServiceServer) func(context.Context, *pb.FenceRequest) (*pb.FenceResponse, error) {
			return s.Fence
		},
		func(c pb.PeerServiceClient) func(context.Context, *pb.FenceRequest, ...grpc.CallOption) (*pb.FenceResponse, error) {
			return c.Fence
		})
}

// CancelDrain asks the holder to go on serving.
func (p *peers) CancelDrain(ctx context.Context, id string, req *pb.CancelDrainRequest) (*pb.CancelDrainResponse, error) {
	return ask(ctx, p, id, req,
		func(s pb.PeerServiceServer) func(context.Context, *pb.CancelDrainRequest) (*pb.CancelDrainResponse, error) {
			return s.CancelDrain
		},
		func(c pb.PeerServiceClient) func(context.Context, *pb.CancelDrainRequest, ...grpc.CallOption) (*pb.CancelDrainResponse, error) {
			return c.CancelDrain
		})
}
