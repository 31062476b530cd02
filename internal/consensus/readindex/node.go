// SPDX-License-Identifier: Apache-2.0

package readindex

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
)

// DefaultTimeout is the deadline of a read whose caller gave none.
const DefaultTimeout = 10 * time.Second

const (
	retryMin = 5 * time.Millisecond
	retryMax = 100 * time.Millisecond
	// lookAgain is how often a question under way is held against who leads now.
	lookAgain = 25 * time.Millisecond
)

// Leadership is the part of *raft.Raft that tells who leads.
type Leadership interface {
	State() raft.RaftState
	LeaderWithID() (raft.ServerAddress, raft.ServerID)
}

// Peers finds the connection to a node; transport.Transport does.
type Peers interface {
	Conn(id raft.ServerID) (*grpc.ClientConn, error)
}

// Applied is the state machine of this node.
type Applied interface {
	WaitApplied(ctx context.Context, index uint64) error
}

// NodeConfig is what New needs.
type NodeConfig struct {
	Raft   Leadership
	Peers  Peers
	Leader *Leader
	State  Applied
	// Address tells the gRPC address of a node, for NotLeaderError; nil: the id.
	Address func(raft.ServerID) string
	// Timeout of a read without a deadline; 0: DefaultTimeout.
	Timeout time.Duration
	// Ask bounds one question to the leader; 0: 2 s.
	Ask time.Duration
}

// Node makes reads linearizable on any node.
type Node struct {
	cfg NodeConfig
	// remote are the questions to a leader elsewhere.
	remote *rounds
	fresh  fresh
}

// New does no I/O; reads wait until Run is called.
func New(cfg NodeConfig) (*Node, error) {
	if cfg.Raft == nil || cfg.Peers == nil || cfg.Leader == nil || cfg.State == nil {
		return nil, errors.New("readindex: NodeConfig needs Raft, Peers, Leader and State")
	}
	if cfg.Timeout < 0 || cfg.Ask < 0 {
		return nil, errors.New("readindex: timeouts must not be negative")
	}
	cfg.Timeout = cmp.Or(cfg.Timeout, DefaultTimeout)
	cfg.Ask = cmp.Or(cfg.Ask, defaultRound)
	if cfg.Address == nil {
		cfg.Address = func(id raft.ServerID) string { return string(id) }
	}
	return &Node{cfg: cfg, remote: newRounds()}, nil
}

// Run serves reads until ctx ends; it runs the Leader too.
func (n *Node) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	wg.Go(func() { n.remote.run(ctx, n.ask) })
	err := n.cfg.Leader.Run(ctx)
	wg.Wait()
	return err
}

// Read returns when the local state reflects every write that was acknowledged
// before the call. It tries again while there is no leader, until ctx ends: a
// read can be repeated without harm.
func (n *Node) Read(ctx context.Context) error {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, n.cfg.Timeout)
		defer cancel()
	}
	return n.read(ctx, ctx)
}

// ReadWithin is Read for callers that can ask elsewhere: it gives up when no leader has
// confirmed the read within patience. For the state it waits until ctx ends.
func (n *Node) ReadWithin(ctx context.Context, patience time.Duration) error {
	asking, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return n.read(ctx, asking)
}

// read asks until asking ends, and waits for the state until ctx does.
func (n *Node) read(ctx, asking context.Context) error {
	backoff := retry.Backoff{First: retryMin, Max: retryMax, Jitter: true}
	for {
		asOf := n.now() // before it is asked: the answer covers what came before
		index, err := n.index(asking)
		if err == nil {
			return n.reach(ctx, index, asOf)
		}
		if asking.Err() != nil {
			return fmt.Errorf("linearizable read: %w: %w", context.Cause(asking), n.notLeader())
		}
		if backoff.Wait(asking) != nil {
			return fmt.Errorf("linearizable read: %w", err)
		}
	}
}

// ServeReadIndex is the server side of PeerService.ReadIndex. It answers only
// while this node leads and never asks on.
func (n *Node) ServeReadIndex(ctx context.Context, req *peerpb.ReadIndexRequest) (*peerpb.ReadIndexResponse, error) {
	find := n.cfg.Leader.Index
	if req.GetInPassing() {
		find = n.cfg.Leader.IndexInPassing
	}
	index, err := find(ctx)
	if err != nil {
		return nil, err
	}
	if !req.GetInPassing() {
		n.cfg.Leader.cfg.Evidence.Wanted(index)
	}
	return &peerpb.ReadIndexResponse{Index: index}, nil
}

func (n *Node) index(ctx context.Context) (uint64, error) {
	if n.cfg.Raft.State() == raft.Leader {
		return n.cfg.Leader.Index(ctx)
	}
	return n.remote.wait(ctx)
}

// ask asks the leader once, for all reads that share the round.
func (n *Node) ask(ctx context.Context) (uint64, error) {
	return n.askFor(ctx, &peerpb.ReadIndexRequest{}, lookAgain)
}

// askFor asks the leader, and looks every so often whether it still is the one to ask.
func (n *Node) askFor(ctx context.Context, req *peerpb.ReadIndexRequest, look time.Duration) (uint64, error) {
	if n.cfg.Raft.State() == raft.Leader {
		return 0, n.notLeader() // it is this node by now: the reads try again
	}
	_, id := n.cfg.Raft.LeaderWithID()
	if id == "" {
		return 0, &hastate.NotLeaderError{}
	}
	conn, err := n.cfg.Peers.Conn(id)
	if err != nil {
		return 0, fmt.Errorf("request a read index from %s: %w", id, err)
	}
	var looking sync.WaitGroup
	defer looking.Wait()
	ctx, cancel := context.WithTimeout(ctx, n.cfg.Ask)
	defer cancel()
	looking.Go(func() { n.giveUp(ctx, cancel, id, look) })
	res, err := peerpb.NewPeerServiceClient(conn).ReadIndex(ctx, req)
	if err != nil {
		return 0, fmt.Errorf("request a read index from %s: %w", id, hastate.FromStatus(err))
	}
	return res.GetIndex(), nil
}

// giveUp cancels a question to a node once it does not lead any more: if its host
// hangs or is gone, all reads here would wait for the answer until Ask is over.
func (n *Node) giveUp(ctx context.Context, cancel context.CancelFunc, asked raft.ServerID, look time.Duration) {
	for retry.Sleep(ctx, look) == nil {
		if _, id := n.cfg.Raft.LeaderWithID(); id != asked {
			cancel()
			return
		}
	}
}

func (n *Node) notLeader() error {
	_, id := n.cfg.Raft.LeaderWithID()
	if id == "" {
		return &hastate.NotLeaderError{}
	}
	return &hastate.NotLeaderError{LeaderID: string(id), LeaderAddress: n.cfg.Address(id)}
}
