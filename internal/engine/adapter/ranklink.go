// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"fmt"

	"github.com/hastate/hastate/internal/peerpb"
)

// This file connects one rank of a model server across hosts with its node, which carries the
// orders between the ranks. It uses the context of the node's Run, because the node's configuration
// is public API, and only hanode has ranks.

// RankNode is what a head needs from its node.
type RankNode struct {
	// Order sends an order to the node of a worker.
	Order func(ctx context.Context, nodeID string, order *peerpb.OrderRankRequest) (*peerpb.OrderRankResponse, error)
	// Drain moves the server's requests elsewhere, and keeps new ones away until resume is called.
	Drain func(ctx context.Context) (resume func(), err error)
	// HandOver gives up the server's role and requests as a stop of the node would, until resume is
	// called.
	HandOver func() (resume func())
}

// Rank is a head or a worker.
type Rank interface {
	// Connect is called once, when the node begins to run.
	Connect(RankNode)
	// Obey takes an order from the node with the ID sender. It does not wait for the result.
	Obey(sender string, order *peerpb.OrderRankRequest) (*peerpb.OrderRankResponse, error)
	// Weights returns the fingerprint of what a worker has loaded, or "". kind is its server's preset.
	Weights(ctx context.Context, kind string) string
}

// RankVariable returns the name under which a head's node has a variable for the worker with a rank.
func RankVariable(rank int, name string) string { return fmt.Sprintf("HASTATE_RANK%d_%s", rank, name) }

type rankKey struct{}

// WithRank returns the context for a node that runs a rank.
func WithRank(ctx context.Context, rank Rank) context.Context {
	return context.WithValue(ctx, rankKey{}, rank)
}

// RankFromContext returns the rank in ctx, or nil.
func RankFromContext(ctx context.Context) Rank {
	rank, _ := ctx.Value(rankKey{}).(Rank)
	return rank
}
