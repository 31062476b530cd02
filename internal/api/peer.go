// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/problem"
)

// peerServer is what nodes ask each other.
type peerServer struct {
	peerpb.UnimplementedPeerServiceServer
	s *Services
}

func (x *peerServer) Hello(ctx context.Context, req *peerpb.HelloRequest) (*peerpb.HelloResponse, error) {
	err := first(
		checkText("node_id", req.GetNodeId(), hastate.MaxNameBytes),
		checkText("address", req.GetAddress(), hastate.MaxURIBytes))
	if err != nil {
		return nil, err
	}
	return x.s.cfg.Greeter.Hello(ctx, req)
}

// Join is answered by the leader alone; others name it to the newcomer.
func (x *peerServer) Join(ctx context.Context, req *peerpb.JoinRequest) (*peerpb.JoinResponse, error) {
	if err := first(checkNodeID(req.GetNodeId()), checkAddress(req.GetAddress())); err != nil {
		return nil, err
	}
	if x.s.cfg.Raft.State() == raft.Leader {
		return x.s.cfg.Membership.Join(ctx, req)
	}
	if leader, _ := x.s.leader(); leader == "" && req.GetEmpty() && x.s.votes(req.GetNodeId()) {
		// It may ask again: a newer leader than this node knows of may have removed it.
		return nil, status.Errorf(codes.Unavailable, "node %s is a voter and comes back without its data, "+
			"so it cannot vote, and no leader is known that could readmit it: "+
			"start the other voters; if a quorum of them has permanently lost its data, see hactl recover --help",
			req.GetNodeId())
	}
	return nil, x.s.notLeader()
}

// votes reports whether a node is a voter as far as is known here.
func (s *Services) votes(node string) bool {
	return isVoter(s.cfg.Membership.Members(), node)
}

func (x *peerServer) Forward(stream peerpb.PeerService_ForwardServer) error {
	return x.s.cfg.Proposer.ServeForward(stream)
}

func (x *peerServer) ReadIndex(ctx context.Context, req *peerpb.ReadIndexRequest) (*peerpb.ReadIndexResponse, error) {
	return x.s.cfg.Reader.ServeReadIndex(ctx, req)
}

func (x *peerServer) Canvass(ctx context.Context, req *peerpb.CanvassRequest) (*peerpb.CanvassResponse, error) {
	h, ok := x.s.cfg.Holders.For(req.GetGroup())
	if !ok {
		return &peerpb.CanvassResponse{Present: false}, nil
	}
	return h.Canvass(ctx, req)
}

func (x *peerServer) Nominate(ctx context.Context, req *peerpb.NominateRequest) (*peerpb.NominateResponse, error) {
	h, ok := x.s.cfg.Holders.For(req.GetGroup())
	if !ok {
		return &peerpb.NominateResponse{Reason: x.s.noInstance(req.GetGroup())}, nil
	}
	return h.Nominate(ctx, req)
}

func (x *peerServer) Granted(ctx context.Context, req *peerpb.GrantedRequest) (*peerpb.GrantedResponse, error) {
	name := req.GetGroup().GetName()
	h, ok := x.s.cfg.Holders.For(name)
	if !ok {
		return nil, fmt.Errorf("%w: %s", hastate.ErrNotFound, x.s.noInstance(name))
	}
	return h.Granted(ctx, req)
}

// Fence never says fenced for a group that has no holder here: an instance of a
// former run of this node may still be serving under the epoch.
func (x *peerServer) Fence(ctx context.Context, req *peerpb.FenceRequest) (*peerpb.FenceResponse, error) {
	h, ok := x.s.cfg.Holders.For(req.GetGroup())
	if !ok {
		return &peerpb.FenceResponse{Fenced: false, Reason: x.s.noInstance(req.GetGroup())}, nil
	}
	return h.Fence(ctx, req)
}

func (x *peerServer) CancelDrain(
	ctx context.Context,
	req *peerpb.CancelDrainRequest,
) (*peerpb.CancelDrainResponse, error) {
	h, ok := x.s.cfg.Holders.For(req.GetGroup())
	if !ok {
		return &peerpb.CancelDrainResponse{Reason: x.s.noInstance(req.GetGroup())}, nil
	}
	return h.CancelDrain(ctx, req)
}

func (x *peerServer) Drains(ctx context.Context, req *peerpb.DrainsRequest) (*peerpb.DrainsResponse, error) {
	if req.GetCheckRoutes() {
		x.s.checkRoutes(ctx)
	}
	all := x.s.ownReport(req.GetEventsOfGroup(), getsOutput(ctx, req))
	problem.Report(all, x.s.ownProblems())
	all.Candidates = x.s.ownCandidates(ctx)
	all.Traffic = x.s.cfg.Traffic()
	all.Members = linkView(x.s.cfg.NodeID, x.s.cfg.Membership.Members())
	all.AppGates = x.s.cfg.AppGates()
	all.FormerAppGates = x.s.cfg.FormerAppGates()
	all.ClientCertificates = x.s.cfg.ClientCertificates()
	return all, nil
}

func (s *Services) noInstance(group string) string {
	return fmt.Sprintf("node %s has no instance in group %q", s.cfg.NodeID, group)
}
