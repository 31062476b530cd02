// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"fmt"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/transport"
)

// rankServer passes orders to this node's rank of a server across hosts.
type rankServer struct {
	peerpb.UnimplementedRankServiceServer
	// rank is nil in most nodes. It is set before the node serves.
	rank adapter.Rank
}

func (s *rankServer) OrderRank(ctx context.Context, order *peerpb.OrderRankRequest) (*peerpb.OrderRankResponse, error) {
	if s.rank == nil {
		return nil, fmt.Errorf("%w: this node is not configured as a worker", hastate.ErrPrecondition)
	}
	state, err := s.rank.Obey(string(transport.Sender(ctx)), order)
	if kind := order.GetIdentifyWeightsOf(); err == nil && kind != "" {
		state.Weights = s.rank.Weights(ctx, kind)
	}
	return state, err
}

// connectRank links the node with the rank in ctx, if there is one.
func (n *Node) connectRank(ctx context.Context) {
	n.ranks.rank = adapter.RankFromContext(ctx)
	if n.ranks.rank != nil {
		n.ranks.rank.Connect(adapter.RankNode{Order: n.orderRank, Drain: n.Drain, HandOver: n.handOverServer})
	}
}

// handOverServer implements adapter.RankNode.HandOver. The node of a head has one instance.
func (n *Node) handOverServer() (resume func()) {
	ctx, cancel := context.WithTimeout(context.Background(), n.leaveTimeout())
	defer cancel()
	group := n.cfg.Instances[0].Group
	var restore func()
	var balanced sync.WaitGroup
	balanced.Go(func() { restore = requests{gate: n.gate, group: group}.Withdraw(ctx, n.stopDrain(group)) })
	n.handOff(ctx, n.stopDrain, election.ReasonStopping)
	balanced.Wait()
	return func() {
		restore()
		n.holders[group].Rejoin(context.Background())
	}
}

func (n *Node) orderRank(
	ctx context.Context,
	id string,
	order *peerpb.OrderRankRequest,
) (*peerpb.OrderRankResponse, error) {
	conn, err := n.transport.Conn(raft.ServerID(id))
	if err != nil {
		return nil, err
	}
	state, err := peerpb.NewRankServiceClient(conn).OrderRank(ctx, order)
	return state, hastate.FromStatus(err)
}
