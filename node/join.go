// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

const (
	// joinInterval is the time between two rounds of asking the join list.
	joinInterval = 100 * time.Millisecond
	// helloTimeout bounds one question to one address.
	helloTimeout = time.Second
	// founderPatience is how many rounds a node that begins a cluster with others
	// waits to be called before it asks to join.
	founderPatience = 20
	// joinTimeout bounds one request to be taken in.
	joinTimeout = 10 * time.Second
	// complainEvery is how often the log says at first why the node is in no cluster.
	complainEvery = 5 * time.Second
	// strangerInterval is the time between two looks whether there is a leader.
	strangerInterval = time.Second
	// maxJoin bounds the join list, with what its members know.
	maxJoin = 64
)

// hello is what this node says of itself.
func (n *Node) hello() *pb.HelloRequest {
	applied, _ := n.machine.Applied()
	return &pb.HelloRequest{
		NodeId: n.cfg.NodeID, Address: n.advertise, ClusterId: n.identity.ClusterID(), BootId: n.bootID,
		BootstrapExpect: uint32(n.cfg.BootstrapExpect), //nolint:gosec // checked by Validate: 0 to 9
		Version:         n.cfg.Version, AppliedIndex: applied, Profile: n.cfg.Profile.Name,
		Admission: n.identity.Admission(n.cfg.NodeID), FoundIndex: n.foundIndex,
	}
}

// Hello answers another node that looks for its cluster. A node with our id and
// another boot is refused: two processes with one id could vote twice.
func (n *Node) Hello(ctx context.Context, req *pb.HelloRequest) (*pb.HelloResponse, error) {
	// First: a node of another cluster may have our id, and an address that was one of this cluster's. It must not end for that.
	if err := n.checkStranger(req); err != nil {
		return nil, err
	}
	if req.GetNodeId() == n.cfg.NodeID && req.GetBootId() != n.bootID {
		if req.GetAdmission() > n.identity.Admission(n.cfg.NodeID) {
			// This one was removed, and will hear of it. It must not end the other.
			return nil, status.Errorf(codes.Unavailable, "the node at %s is an older node with the id %q, which was removed: stop it", n.advertise, n.cfg.NodeID)
		}
		if n.conflict.Load() != nil {
			// This one has yielded. It must not suspend the other too.
			return nil, status.Errorf(codes.Unavailable, "the node at %s is a suspended node with the id %q: stop it", n.advertise, n.cfg.NodeID)
		}
		if n.identity.ClusterID() == "" && req.GetClusterId() != "" {
			// This one is new, and has a copy of the other's settings.
			return nil, status.Errorf(codes.Unavailable, "the node at %s is a new node with the id %q, which is already in use: stop it", n.advertise, n.cfg.NodeID)
		}
		return nil, fmt.Errorf("%w: node id %q is in use by a running node at %s: give this one its own id, or stop the other", hastate.ErrAlreadyExists, n.cfg.NodeID, n.advertise)
	}
	before, moved := n.identity.Address(req.GetNodeId())
	if req.GetNodeId() != n.cfg.NodeID {
		if err := n.checkReturned(req); err != nil {
			return nil, err
		}
		if n.concerns(ctx, req) && n.meet(req) {
			n.learnGate(req)
		}
	}
	me := n.hello()
	known := n.identity.Addresses()
	if moved {
		// It has moved, or it is another node with the same id: then it has to find that one.
		known[req.GetNodeId()] = before
	}
	n.admission.knows(known)
	known[n.cfg.NodeID] = n.advertise
	leaderAddress, leaderID := n.Leader()
	return &pb.HelloResponse{
		NodeId: me.GetNodeId(), Address: me.GetAddress(), ClusterId: me.GetClusterId(), BootId: me.GetBootId(),
		BootstrapExpect: me.GetBootstrapExpect(), HasState: n.hasState(), LeaderId: leaderID, LeaderAddress: leaderAddress,
		Version: me.GetVersion(), AppliedIndex: me.GetAppliedIndex(), Known: known, Admission: me.GetAdmission(), Profile: me.GetProfile(),
		FoundIndex: me.GetFoundIndex(),
	}, nil
}

// concerns reports whether a Hello is meant for this node. A cluster that searches for a lost
// member also calls whichever new node has its address now, and must not recruit that one. A
// cluster that calls this node by its ID has it as a member, which rules out bootstrapping.
func (n *Node) concerns(ctx context.Context, req *pb.HelloRequest) bool {
	if n.identity.ClusterID() != "" || req.GetClusterId() == "" {
		return true
	}
	if _, _, to := transport.Incoming(ctx); string(to) != n.cfg.NodeID {
		return false
	}
	n.existing.note(req.GetNodeId(), req.GetClusterId(), true)
	return true
}

// checkStranger refuses a node that says it is of another cluster.
func (n *Node) checkStranger(req *pb.HelloRequest) error {
	mine := n.identity.ClusterID()
	if mine != "" && req.GetClusterId() != "" && req.GetClusterId() != mine {
		n.noteForeignCaller(req)
		return fmt.Errorf("%w: node %q belongs to cluster %s, this is cluster %s: correct its join list", hastate.ErrPrecondition, req.GetNodeId(), req.GetClusterId(), mine)
	}
	return validName("node id", req.GetNodeId())
}

// hasState says whether this node has ever had a Raft log.
func (n *Node) hasState() bool { return n.hadState || n.raft.LastIndex() > 0 }

// enter makes this node a member of a cluster: it begins a new one with the
// others of its kind, or asks an existing one to take it in. Only a node without
// data returns a refusal as an error; one with data goes on with rediscover.
func (n *Node) enter(ctx context.Context) error {
	tick := time.NewTicker(joinInterval)
	defer tick.Stop()
	n.running = time.Now()
	var complained time.Time
	said, silence := "", complainEvery
	for round := 0; ; round++ {
		if n.hasState() {
			return n.rediscover(ctx)
		}
		why, err := n.enterOnce(ctx, round)
		if err != nil && !n.hasState() { // the log may have arrived meanwhile
			return err
		}
		if why != said {
			silence = complainEvery
		}
		if why != "" && time.Since(complained) > silence && round > 20 {
			complained, said, silence = time.Now(), why, min(2*silence, maxRepeatAfter) // it may wait for days
			n.log.Warn("not in a cluster yet", "reason", why)
		}
		n.setJoinProblem(why)
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// enterOnce is one round: it returns why this node is not in yet.
func (n *Node) enterOnce(ctx context.Context, round int) (string, error) {
	s, err := n.askAround(ctx)
	if err != nil {
		return "", err
	}
	if s.conflict != nil {
		return "", fmt.Errorf("%w: %s", hastate.ErrAlreadyExists, s.conflict.reason)
	}
	if len(s.joinClusters) > 1 {
		return fmt.Sprintf("the join addresses %q belong to different clusters: leave only those of one cluster in --join", slices.Sorted(maps.Values(s.joinClusters))), nil
	}
	answers, trouble := s.answers, s.trouble()
	for _, a := range answers {
		if !a.GetHasState() || a.GetClusterId() == "" {
			continue
		}
		if n.cfg.BootstrapExpect > 0 && n.admission.is() && round < founderPatience {
			// One of those that begin together has done so, with this node among the
			// voters: the leader will call.
			return "waiting to be contacted by the leader of the new cluster", nil
		}
		return n.joinExisting(ctx, a)
	}
	if n.cfg.BootstrapExpect > 0 {
		if why := n.whyNotBootstrap(); why != "" {
			return why + trouble, nil
		}
		return n.bootstrap(answers, trouble)
	}
	if len(n.cfg.Join) == 0 {
		return "", fmt.Errorf("%w: data directory %s is empty and there is no cluster to join: set --join, or --bootstrap-expect to bootstrap a new cluster", hastate.ErrPrecondition, n.cfg.DataDir)
	}
	return "no cluster member responded at the join addresses" + trouble, nil
}

// joinExisting asks a cluster that a node of it was found of to take this one in.
func (n *Node) joinExisting(ctx context.Context, seen *pb.HelloResponse) (string, error) {
	address := seen.GetLeaderAddress()
	if address == "" {
		address = seen.GetAddress()
	}
	reply, err := n.askToJoin(ctx, address)
	switch status.Code(err) {
	case codes.OK:
		if reply.GetClusterId() == "" {
			return "the cluster is still bootstrapping", nil
		}
		if n.identity.Admitted() {
			// It is one of those that began the cluster, and stays admitted until the leader has called, which pins it: it
			// may have to be started again first, with another address.
			return "waiting to be contacted by the leader", nil
		}
		if err := n.identity.Join(reply.GetClusterId(), reply.GetAdmission()); err != nil {
			return "", err
		}
		n.admission.admit()
		return "waiting to be contacted by the leader", nil
	case codes.AlreadyExists, codes.FailedPrecondition, codes.InvalidArgument:
		if isNotLeader(err) {
			return "the cluster has no leader", nil
		}
		if status.Code(err) == codes.FailedPrecondition && n.hasState() {
			// It was refused for being empty, and has got the log since it asked.
			return "", nil
		}
		return "", fmt.Errorf("%w: join at %s: %s", hastate.ErrPrecondition, address, remoteText(err))
	default:
		return fmt.Sprintf("join at %s: %s", address, status.Convert(err).Message()), nil
	}
}

func isNotLeader(err error) bool {
	err = hastate.FromStatus(err)
	return errors.Is(err, hastate.ErrNotLeader) || errors.Is(err, hastate.ErrNoLeader)
}

// sayAlone says that no leader is known, and why, as far as that is.
func (n *Node) sayAlone(why string) {
	var more []any
	if silent := n.silentVoters(); len(silent) > 0 {
		more = append(more, "silent", silent)
	}
	if why != "" {
		more = append(more, "reason", why)
	}
	n.log.Warn("no leader is known", more...)
}

// silentVoters are the voters that have not answered this node lately.
func (n *Node) silentVoters() []string {
	var silent []string
	configuration, _ := n.machine.Configuration()
	for _, s := range configuration.Servers {
		at, ok := n.transport.LastAnswered(s.ID)
		if s.Suffrage == raft.Voter && string(s.ID) != n.cfg.NodeID && (!ok || n.cfg.Clock.Now().Sub(at) > 2*strangerInterval) {
			silent = append(silent, string(s.ID))
		}
	}
	return silent
}

// askToJoin asks the leader of a cluster, which is at address.
func (n *Node) askToJoin(ctx context.Context, address string) (*pb.JoinResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	conn, err := n.dialEndpoint(endpoint{address, address})
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	// A node of another cluster at that address refuses the request by its metadata.
	ctx = transport.Outgoing(ctx, n.identity.ClusterID(), raft.ServerID(n.cfg.NodeID), "")
	return pb.NewPeerServiceClient(conn).Join(ctx, &pb.JoinRequest{
		NodeId: n.cfg.NodeID, Address: n.advertise, Replica: n.cfg.Replica, Empty: !n.hasState() && !n.admission.is(), Version: n.cfg.Version,
		Admission: n.identity.Admission(n.cfg.NodeID),
	})
}
