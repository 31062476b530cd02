// SPDX-License-Identifier: Apache-2.0

package recovery

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

var errOvertaken = fmt.Errorf("%w: an election or another recovery has interfered", hastate.ErrPrecondition)

// Peers is how a node reaches the others. discovery.Discovery implements it.
type Peers interface {
	Dial(address string) (*grpc.ClientConn, error)
	Introduce() *peerpb.HelloRequest
	AddressOf(raft.ServerID) string
	// Conflict says why this node is suspended for a conflict over its ID, empty if it is not.
	Conflict() string
}

// Node is one node's part in a recovery. It serves SurvivorService and RecoveryService.
type Node struct {
	pb.UnimplementedSurvivorServiceServer
	pb.UnimplementedRecoveryServiceServer

	Dir        *datadir.Dir
	Generation *Generation
	Raft       *raft.Raft
	// Diverged, if set, returns an error once this node's state must not be used.
	Diverged func() error
	// Deliver hands a request to this node's Raft, as if a leader had sent it.
	Deliver func(ctx context.Context, request any, body io.Reader) (any, error)
	Peers   Peers
	Profile election.Profile
	Logger  *slog.Logger

	// changing is held during Prepare and Lead.
	changing tasks.IOMutex
}

// Problems has one while a recovery is unfinished.
func (n *Node) Problems() []problem.Problem {
	if _, leader := n.Raft.LeaderWithID(); leader != "" || !n.Generation.Pending() || n.Generation.Removed() {
		return nil
	}
	return []problem.Problem{
		problem.New(problem.RecoveryUnfinished, problem.Subject{}, "it is waiting for a recovery to finish").
			Fix("if 'hactl recover' was interrupted, run it again; " +
				"if the other members have a leader, replace this one"),
	}
}

// Inspect describes this node.
func (n *Node) Inspect(ctx context.Context, req *pb.InspectRequest) (*pb.InspectResponse, error) {
	if len(req.GetProbe()) > datadir.MaxAddresses {
		return nil, &hastate.LimitError{
			Limit:   "addresses to probe",
			Maximum: datadir.MaxAddresses,
			Actual:  uint64(len(req.GetProbe())),
		}
	}
	if n.Diverged != nil && n.Diverged() != nil {
		return nil, fmt.Errorf("%w: %w", hastate.ErrPrecondition, n.Diverged())
	}
	me := n.Peers.Introduce()
	resp := &pb.InspectResponse{ClusterId: me.GetClusterId(), BootId: me.GetBootId(), Conflict: n.Peers.Conflict()}
	for _, a := range n.inspectAll(ctx, req.GetProbe(), nil) {
		if a.running() || a.GetClusterId() == me.GetClusterId() && a.GetGeneration() >= n.Generation.Recovered() {
			resp.Reached = append(resp.Reached, a.address)
		}
	}
	_, leader := n.Raft.LeaderWithID()
	resp.LeaderId = string(leader)
	resp.Term = n.Raft.CurrentTerm()
	resp.Node = n.position()
	resp.FeatureLevel = n.featureLevel()
	resp.Generation = n.Generation.Current()
	resp.Recovered = n.Generation.Recovered()
	for _, s := range n.Raft.GetConfiguration().Configuration().Servers {
		resp.Members = append(resp.Members, &pb.InspectResponse_Member{
			NodeId:  string(s.ID),
			Address: n.Peers.AddressOf(s.ID),
			Voter:   s.Suffrage == raft.Voter,
		})
	}
	return resp, nil
}

func (n *Node) position() *pb.Survivor {
	me := n.Peers.Introduce()
	s := &pb.Survivor{
		NodeId:      me.GetNodeId(),
		Address:     me.GetAddress(),
		CommitIndex: max(me.GetAppliedIndex(), n.Raft.CommitIndex()),
	}
	s.LastIndex, s.LastTerm = lastEntry(n.Raft)
	var last raft.Log
	if n.Dir.Log.GetLog(s.GetLastIndex(), &last) == nil && !last.AppendedAt.IsZero() {
		s.LastUnixMs = last.AppendedAt.UnixMilli()
	}
	return s
}

// featureLevel is the level after the whole log is applied. A restart without a quorum may leave
// the command that raised it unapplied.
func (n *Node) featureLevel() uint32 {
	applied, _ := n.Dir.State.Applied()
	level := n.Dir.State.FeatureLevel()
	var l raft.Log
	for index := applied + 1; level < feature.Level2 && n.Dir.Log.GetLog(index, &l) == nil; index++ {
		var entry pb.Entry
		if l.Type != raft.LogCommand || proto.Unmarshal(l.Data, &entry) != nil {
			continue
		}
		for _, c := range entry.GetCommands() {
			level = max(level, c.GetRaiseFeatureLevel().GetLevel(), c.GetInitCluster().GetFeatureLevel())
		}
	}
	return level
}

// Prepare separates this node from all that are not prepared for the same generation. Its log
// does not change afterward until the recovered cluster's leader calls.
func (n *Node) Prepare(ctx context.Context, req *pb.PrepareRequest) (*pb.PrepareResponse, error) {
	if !n.changing.TryLock() {
		return nil, fmt.Errorf("%w: a recovery is in progress: wait for it to finish", hastate.ErrPrecondition)
	}
	defer n.changing.Unlock()
	_, leader := n.Raft.LeaderWithID()
	_, lastTerm := lastEntry(n.Raft)
	current := n.Generation.Current()
	generation := req.GetGeneration()
	switch term := n.Raft.CurrentTerm(); {
	case leader != "":
		return nil, fmt.Errorf("%w: it hears from leader %s", hastate.ErrPrecondition, leader)
	case current != req.GetIfGeneration() || lastTerm != req.GetIfLastTerm():
		return nil, errOvertaken
	case generation <= current || generation < term+termMargin/2:
		return nil, fmt.Errorf("%w: its term %d is too high for generation %d",
			hastate.ErrPrecondition, term, generation)
	}
	if err := n.Generation.advance(generation, 0); err != nil {
		return nil, err
	}
	// The higher term ends the streams that an old leader has opened before. It stays below the
	// generation, since a response in flight may carry it to a survivor that is yet to be prepared.
	if err := n.appendEntries(ctx, &raft.AppendEntriesRequest{Term: generation - termMargin/2}); err != nil {
		return nil, err
	}
	n.Logger.Warn("prepared for recovery from quorum loss; members that take no part are refused from now on",
		"generation", generation)
	return &pb.PrepareResponse{Node: n.position()}, nil
}

// appendEntries gives Raft a request that names no leader. It waits for the outcome even if ctx
// ends, so that no request is still in progress when changing is released.
func (n *Node) appendEntries(ctx context.Context, req *raft.AppendEntriesRequest) error {
	req.ProtocolVersion = raft.ProtocolVersionMax
	answer, err := n.Deliver(context.WithoutCancel(ctx), req, nil)
	if err != nil {
		return fmt.Errorf("append to the log: %w", err)
	}
	if resp, ok := answer.(*raft.AppendEntriesResponse); !ok || !resp.Success {
		return fmt.Errorf("append to the log: Raft refused the request of term %d: see the node's log", req.Term)
	}
	return nil
}

// inspectTimeout bounds one Inspect without probes. A node that completes no handshake by then
// counts as lost.
const inspectTimeout = 2 * time.Second

// answer is the outcome of an Inspect at one address.
type answer struct {
	*pb.InspectResponse
	address string
	err     error
	// connected means that the node completed the connection's handshakes.
	connected bool
}

// running reports whether a node that gave no answer has still shown that it is running.
func (a answer) running() bool {
	return errors.Is(a.err, errHangsUp) ||
		sockets.RejectedHandshake(a.err) != "" ||
		a.connected && status.Code(a.err) == codes.DeadlineExceeded
}

func (a answer) id() string { return a.GetNode().GetNodeId() }

// inspectAll asks the addresses concurrently. The answers keep their order.
func (n *Node) inspectAll(ctx context.Context, addresses, probe []string) []answer {
	timeout := inspectTimeout
	if len(probe) > 0 {
		timeout *= 3
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	ctx = transport.Outgoing(ctx, "", raft.ServerID(n.Peers.Introduce().GetNodeId()), "")
	answers := make([]answer, len(addresses))
	var asking sync.WaitGroup
	for i, address := range addresses {
		asking.Go(func() {
			var server peer.Peer
			resp, err := call(
				ctx,
				n,
				address,
				pb.SurvivorServiceClient.Inspect,
				&pb.InspectRequest{Probe: slices.Clone(probe)},
				grpc.Peer(&server),
			)
			if status.Code(err) == codes.Unavailable &&
				sockets.RejectedHandshake(err) == "" &&
				answersTLS(ctx, address) {
				err = errHangsUp
			}
			answers[i] = answer{resp, address, err, server.Addr != nil}
		})
	}
	asking.Wait()
	return answers
}
