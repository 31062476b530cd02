// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// identity remembers the cluster that the client talks to. An answer of another
// cluster, reached through a wrong or reused address, is an error: its epochs and
// revisions mean nothing here.
type identity struct {
	mu sync.Mutex // guards id
	id string     // empty until the first answer
	// learned is closed at that answer.
	learned chan struct{}
}

type headed interface{ GetHeader() *pb.ReplyHeader }

// check looks at a reply. Its error makes the caller try another endpoint.
func (c *identity) check(reply any) error {
	h, ok := reply.(headed)
	if !ok || h.GetHeader().GetClusterId() == "" {
		return nil
	}
	id := h.GetHeader().GetClusterId()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.id == "" {
		c.id = id
		close(c.learned)
	}
	if c.id != id {
		return hastate.ToStatus(&hastate.OtherClusterError{
			NodeID:    h.GetHeader().GetNodeId(),
			ClusterID: id,
			Meant:     c.id,
		})
	}
	return nil
}

// known returns the cluster's id, empty before the first answer.
func (c *identity) known() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.id
}

// name tells the node which cluster is meant: the check of its answer comes too late for a write.
func (c *identity) name(ctx context.Context) context.Context {
	if id := c.known(); id != "" {
		return metadata.AppendToOutgoingContext(ctx, hastate.ClusterMetadata, id)
	}
	return ctx
}

func (c *identity) unary(
	ctx context.Context,
	method string,
	req, reply any,
	cc *grpc.ClientConn,
	invoke grpc.UnaryInvoker,
	opts ...grpc.CallOption,
) error {
	if err := invoke(c.name(ctx), method, req, reply, cc, opts...); err != nil {
		return err
	}
	return c.check(reply)
}

func (c *identity) stream(
	ctx context.Context,
	desc *grpc.StreamDesc,
	cc *grpc.ClientConn,
	method string,
	open grpc.Streamer,
	opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := open(c.name(ctx), desc, cc, method, opts...)
	if err != nil {
		return nil, err
	}
	return &checkedStream{ClientStream: s, identity: c}, nil
}

type checkedStream struct {
	grpc.ClientStream
	identity *identity
}

func (s *checkedStream) RecvMsg(m any) error {
	if err := s.ClientStream.RecvMsg(m); err != nil {
		return err
	}
	return s.identity.check(m)
}
