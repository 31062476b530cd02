// SPDX-License-Identifier: Apache-2.0

// Package ranklink connects one rank of a model server across hosts with its node, which carries the
// orders between the ranks. It uses the context of the node's Run, because the node's configuration
// is public API, and only hanode has ranks.
package ranklink

import (
	"context"
	"fmt"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Node is what a head needs from its node.
type Node struct {
	// Order sends an order to the node of a worker.
	Order func(ctx context.Context, nodeID string, order *pb.OrderRankRequest) (*pb.OrderRankResponse, error)
	// Drain moves the server's requests elsewhere, and keeps new ones away until resume is called.
	Drain func(ctx context.Context) (resume func(), err error)
	// HandOver gives up the server's role and requests as a stop of the node would, until resume is
	// called.
	HandOver func() (resume func())
}

// Rank is a head or a worker.
type Rank interface {
	// Connect is called once, when the node begins to run.
	Connect(Node)
	// Obey takes an order from the node with the ID sender. It does not wait for the result.
	Obey(sender string, order *pb.OrderRankRequest) (*pb.OrderRankResponse, error)
}

// Variable returns the name under which a head's node has a variable for the worker with a rank.
func Variable(rank int, name string) string { return fmt.Sprintf("HASTATE_RANK%d_%s", rank, name) }

type key struct{}

// With returns the context for a node that runs a rank.
func With(ctx context.Context, rank Rank) context.Context { return context.WithValue(ctx, key{}, rank) }

// FromContext returns the rank in ctx, or nil.
func FromContext(ctx context.Context) Rank {
	rank, _ := ctx.Value(key{}).(Rank)
	return rank
}
