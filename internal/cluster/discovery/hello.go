// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"fmt"
	"maps"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/transport"
)

// greeting is a node's description of itself, in a Hello request or a Hello response.
type greeting interface {
	GetNodeId() string
	GetAddress() string
	GetClusterId() string
	GetAppliedIndex() uint64
	GetVersion() string
	GetProfile() string
	GetAdmission() uint64
	GetBootId() string
	GetFoundIndex() uint64
	GetFeatureLevel() uint32
	GetRoleCertificate() bool
	GetGeneration() uint64
	GetRecovered() uint64
	GetBootstrapExpect() uint32
}

// acceptGreeting stores a node's greeting and reports true, unless the node is not trusted.
func (d *Discovery) acceptGreeting(peer greeting) bool {
	if !d.trusts(peer) {
		return false
	}
	if changed := d.noteAddress(peer.GetNodeId(), peer.GetAddress(), peer.GetAdmission()); changed {
		d.warnUnsaved(d.identity.Save())
	}
	if newGate := d.notePeer(peer); newGate {
		d.announceGate()
	}
	return true
}

// Introduce returns this node's greeting.
func (d *Discovery) Introduce() *peerpb.HelloRequest {
	applied, _ := d.machine.Applied()
	return &peerpb.HelloRequest{
		NodeId:          d.cfg.NodeID,
		Address:         d.cfg.Advertise,
		ClusterId:       d.identity.ClusterID(),
		BootId:          d.bootID,
		BootstrapExpect: uint32(d.cfg.BootstrapExpect), //nolint:gosec // checked by Validate: 0 to 9
		Version:         d.cfg.Version,
		AppliedIndex:    applied,
		Profile:         d.cfg.Profile,
		Admission:       d.identity.Admission(d.cfg.NodeID),
		FoundIndex:      d.foundIndex,
		FeatureLevel:    feature.Highest,
		RoleCertificate: d.cfg.RoleCertificate,
		Generation:      d.cfg.Generation.Current(),
		Recovered:       d.cfg.Generation.Recovered(),
		ReadsDirectory:  true,
	}
}

// Hello answers another node's greeting with this node's own, and the addresses that it knows.
func (d *Discovery) Hello(ctx context.Context, req *peerpb.HelloRequest) (*peerpb.HelloResponse, error) {
	// Check the cluster first. A node of another cluster may have this node's ID, and an address
	// that this cluster once had. It must not get the ID conflict that would stop it.
	if err := d.checkSameCluster(req); err != nil {
		return nil, err
	}
	if d.checkGeneration(req) != nil {
		me := d.Introduce() // enough for the caller to find out which of the two was removed
		return &peerpb.HelloResponse{
			ClusterId:  me.GetClusterId(),
			Generation: me.GetGeneration(),
			Recovered:  me.GetRecovered(),
		}, nil
	}
	if err := feature.CheckNode(req.GetNodeId(), req.GetFeatureLevel()); err != nil {
		// This code stops a node without data, and suspends a member.
		return nil, status.Error(codes.AlreadyExists, err.Error())
	}
	isDuplicate := req.GetNodeId() == d.cfg.NodeID && req.GetBootId() != d.bootID
	if isDuplicate {
		return nil, d.refuseDuplicate(req)
	}

	// Learn from the greeting, unless this process has reached itself.
	oldAddress, hadAddress := d.identity.Address(req.GetNodeId())
	var directory *peerpb.Directory
	if req.GetNodeId() != d.cfg.NodeID {
		if err := d.checkNotStale(req); err != nil {
			return nil, err
		}
		trusted := d.meantForThisNode(ctx, req) && d.acceptGreeting(req)
		if trusted {
			d.cfg.OnHello(req)
			directory = d.answerMember(ctx, req)
		}
	}

	// List the known nodes. The caller gets the address that its ID had before this greeting: if
	// another process with that ID runs there, the caller has to find it.
	me := d.Introduce()
	known := d.addressesFor(ctx)
	if hadAddress {
		known[req.GetNodeId()] = oldAddress
	}
	d.admission.dropUnmet(known)
	known[d.cfg.NodeID] = d.cfg.Advertise

	leaderAddress, leaderID := d.Leader()
	return &peerpb.HelloResponse{
		NodeId:          me.GetNodeId(),
		Address:         me.GetAddress(),
		ClusterId:       me.GetClusterId(),
		BootId:          me.GetBootId(),
		Restores:        d.cfg.Restore != nil,
		JoinProblem:     d.JoinProblem(),
		BootstrapExpect: me.GetBootstrapExpect(),
		HasState:        d.hasState(),
		LeaderId:        leaderID,
		LeaderAddress:   leaderAddress,
		Version:         me.GetVersion(),
		AppliedIndex:    me.GetAppliedIndex(),
		Known:           known,
		Admission:       me.GetAdmission(),
		Profile:         me.GetProfile(),
		FoundIndex:      me.GetFoundIndex(),
		FeatureLevel:    me.GetFeatureLevel(),
		RoleCertificate: me.GetRoleCertificate(),
		Generation:      me.GetGeneration(),
		Recovered:       me.GetRecovered(),
		ReadsDirectory:  true,
		Directory:       directory,
	}, nil
}

// refuseDuplicate returns the error for another process with this node's ID. The two could vote
// twice. ErrAlreadyExists stops or suspends the caller, so it gets Unavailable instead if it has
// the better claim to the ID.
func (d *Discovery) refuseDuplicate(req *peerpb.HelloRequest) error {
	switch {
	case req.GetAdmission() > d.identity.Admission(d.cfg.NodeID):
		// The caller has replaced this node, which will learn of its removal from its peers.
		return status.Errorf(codes.Unavailable,
			"the node at %s is an older node with the id %q, which was removed: stop it",
			d.cfg.Advertise, d.cfg.NodeID)
	case d.conflict.Load() != nil:
		// This node is suspended already, and must not get the caller suspended too.
		return status.Errorf(codes.Unavailable,
			"the node at %s is a suspended node with the id %q: stop it",
			d.cfg.Advertise, d.cfg.NodeID)
	case d.identity.ClusterID() == "" && req.GetClusterId() != "":
		// This node is new, and has a copy of the caller's settings.
		return status.Errorf(codes.Unavailable,
			"the node at %s is a new node with the id %q, which is already in use: stop it",
			d.cfg.Advertise, d.cfg.NodeID)
	}
	return fmt.Errorf("%w: node id %q is in use by a running node at %s: give this one its own id, or stop the other",
		hastate.ErrAlreadyExists, d.cfg.NodeID, d.cfg.Advertise)
}

// calledByID reports whether the caller of an RPC has named the node that it means to reach. The
// members' exchange does. A survey does not, because it calls addresses. The caller sets this
// metadata itself, so it is no proof of membership.
func calledByID(ctx context.Context) bool {
	_, _, to := transport.Incoming(ctx)
	return to != ""
}

// addressesFor returns the peers' addresses for a Hello response. In a star, those are the voters'.
func (d *Discovery) addressesFor(ctx context.Context) map[string]string {
	// Only a survey reads the addresses. Leave them out of the exchange, which runs once a second.
	if calledByID(ctx) {
		return map[string]string{}
	}
	known := d.identity.Addresses()
	if nodes := d.latestRoster(); nodes.star {
		maps.DeleteFunc(known, func(id, _ string) bool { return !nodes.hasVoter(id) })
	}
	return known
}

// answerMember handles the directory fields of a member's greeting. It returns the directory if it
// was asked for, and nil otherwise. Only members may see it, because it has the gates' passes.
// Membership is not checked here: Hello calls this only for a node that it trusts.
func (d *Discovery) answerMember(ctx context.Context, req *peerpb.HelloRequest) *peerpb.Directory {
	// Only the exchange within this cluster uses directories. A trusted node may also send a
	// survey's Hello, or have no cluster yet.
	isExchange := calledByID(ctx) // a survey calls an address, not a node ID
	sameCluster := req.GetClusterId() != "" && req.GetClusterId() == d.identity.ClusterID()
	if !isExchange || !sameCluster {
		return nil
	}
	if req.GetDirectoryChanged() && d.roster().isSpoke() {
		d.GreetSoon(req.GetNodeId()) // the response brings the caller's new directory
	}
	if !req.GetWantDirectory() {
		return nil
	}
	return d.directory(req.GetDirectoryVersion())
}

// meantForThisNode reports whether a Hello is meant for this node. It is in doubt only if a member
// of a cluster calls a node that has none: the member may be searching for a lost peer whose
// address this node has now, and must not recruit this node.
func (d *Discovery) meantForThisNode(ctx context.Context, req *peerpb.HelloRequest) bool {
	if d.identity.ClusterID() != "" || req.GetClusterId() == "" {
		return true
	}
	if _, _, to := transport.Incoming(ctx); string(to) != d.cfg.NodeID {
		return false // it has called the address, and not this node's ID
	}
	// The cluster has this node as a member, which rules out bootstrapping another.
	const hasData = true
	d.existing.note(req.GetNodeId(), req.GetClusterId(), hasData)
	return true
}
