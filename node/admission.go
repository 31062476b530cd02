// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"strings"

	"google.golang.org/grpc"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const raftServicePrefix = "/hastate.v1.RaftService/"

// betweenNodes reports whether a method acts on this node as a member. Hello and Drains only ask.
func betweenNodes(method string) bool {
	if method == pb.PeerService_Hello_FullMethodName || method == pb.PeerService_Drains_FullMethodName {
		return false
	}
	return strings.HasPrefix(method, raftServicePrefix) || strings.HasPrefix(method, "/hastate.v1.PeerService/")
}

// memberStream ends a stream from a peer when this node is suspended.
type memberStream struct {
	grpc.ServerStream
	n *Node
}

func (s memberStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return s.n.discovery.CheckSuspended()
}

func (n *Node) checkAdmitted(method string) error {
	if err := n.discovery.CheckSuspended(); err != nil && betweenNodes(method) {
		return err
	}
	if !strings.HasPrefix(method, raftServicePrefix) {
		return nil
	}
	return n.discovery.CheckAdmitted()
}

func (n *Node) admitUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	if err := n.checkAdmitted(info.FullMethod); err != nil {
		return nil, err
	}
	return handle(ctx, req)
}

func (n *Node) admitStream(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	if err := n.checkAdmitted(info.FullMethod); err != nil {
		return err
	}
	if betweenNodes(info.FullMethod) {
		stream = memberStream{stream, n}
	}
	return handle(srv, stream)
}
