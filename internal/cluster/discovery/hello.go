// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

// greeting is what a node says of itself, be it asked or not.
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
	GetReadsDirectory() bool
}

// meet remembers what a node says of itself, and reports whether it is believed.
func (d *Discovery) meet(peer greeting) bool {
	if !d.trusts(peer) {
		return false
	}
	if d.noteAddress(peer.GetNodeId(), peer.GetAddress(), peer.GetAdmission()) {
		d.warnUnsaved(d.identity.Save())
	}
	if d.notePeer(peer) {
		d.announceGate()
	}
	return true
}

// warnUnsaved logs a failure to write what was learned about a peer to node.json. It is still in
// memory, and a peer that moves must not make a node with a full disk exit.
func (d *Discovery) warnUnsaved(err error) {
	if err != nil {
		d.log.Warn("cannot save the list of peers; it is kept in memory", "error", err)
	}
}

// checkReplaced refuses a node that was removed, and whose id another one has since. With its old
// data it would be a second voter of that id. One that is not in the cluster yet has no number.
func (d *Discovery) checkReplaced(peer greeting) error {
	cluster := d.identity.ClusterID()
	id := peer.GetNodeId()
	if newest := d.identity.Admission(id); cluster != "" && peer.GetClusterId() == cluster && peer.GetAdmission() < newest {
		return fmt.Errorf("%w: node id %q is in use by another node, which was admitted after this one was removed: "+
			"stop this one; to add its host again, start a node with a new id and a new --data-dir",
			hastate.ErrAlreadyExists, id)
	}
	return nil
}

// checkReturned refuses a node that is not the one that it was: see checkReplaced. Nor may it have
// been started from an older copy of its data: it has forgotten what it acknowledged. Only those
// notice that have heard from it before and have run since, and what it does until it has asked
// them is done.
func (d *Discovery) checkReturned(peer greeting) error {
	if err := d.checkReplaced(peer); err != nil {
		return err
	}
	d.mu.Lock()
	before := d.peers[peer.GetNodeId()]
	d.mu.Unlock()
	restarted := before.bootID != peer.GetBootId() && before.admission == peer.GetAdmission() && peer.GetClusterId() != ""
	if found := peer.GetFoundIndex(); restarted && found > 0 && found < before.applied {
		return fmt.Errorf("%w: node %q had applied log entry %d, but was started with data only up to %d, "+
			"probably an older copy: start it with its current data directory; if that is lost, replace the member",
			hastate.ErrAlreadyExists, peer.GetNodeId(), before.applied, found)
	}
	return nil
}

// trusts reports whether what a node says of itself is remembered. Once there is a
// cluster, one that is not known to belong to it cannot say where a member is: a new
// node that was given a member's id by mistake would cut the member off. It is
// remembered when a leader has taken it in. Nor is one remembered that was removed.
func (d *Discovery) trusts(peer greeting) bool {
	mine := d.identity.ClusterID()
	if mine == "" {
		// A whole fleet may be waiting to join. The founders must all reach each node that one of
		// them knows.
		_, known := d.identity.Address(peer.GetNodeId())
		waits := peer.GetClusterId() == "" && peer.GetBootstrapExpect() == 0
		return !waits || known || d.cfg.BootstrapExpect > 0 && d.Peers() < d.cfg.BootstrapExpect
	}
	servers := d.raft.GetConfiguration().Configuration().Servers
	if peer.GetClusterId() == mine {
		// Who has just been taken in knows nobody before it has the log.
		return len(servers) == 0 || d.belongs(peer.GetNodeId(), servers)
	}
	// A voter of the first configuration that has not got the log yet.
	return !d.hasRecord(peer.GetNodeId()) && hasServer(servers, peer.GetNodeId())
}

// belongs reports whether a node is a member, or about to be one: the record comes first.
// The configuration is that of the log, which is newer than that of the state after a start.
func (d *Discovery) belongs(id string, servers []raft.Server) bool {
	return hasServer(servers, id) || d.hasRecord(id)
}

func (d *Discovery) hasRecord(id string) bool {
	return slices.ContainsFunc(d.machine.Members(), func(record *pb.Member) bool { return record.GetNodeId() == id })
}

func hasServer(servers []raft.Server, id string) bool {
	return slices.ContainsFunc(servers, func(server raft.Server) bool { return string(server.ID) == id })
}

// Introduce is what this node says of itself.
func (d *Discovery) Introduce() *pb.HelloRequest {
	applied, _ := d.machine.Applied()
	return &pb.HelloRequest{
		NodeId: d.cfg.NodeID, Address: d.cfg.Advertise, ClusterId: d.identity.ClusterID(), BootId: d.bootID,
		BootstrapExpect: uint32(d.cfg.BootstrapExpect), //nolint:gosec // checked by Validate: 0 to 9
		Version:         d.cfg.Version, AppliedIndex: applied, Profile: d.cfg.Profile,
		Admission: d.identity.Admission(d.cfg.NodeID), FoundIndex: d.foundIndex,
		FeatureLevel: feature.Highest, RoleCertificate: d.cfg.RoleCertificate,
		Generation: d.cfg.Generation.Current(), Recovered: d.cfg.Generation.Recovered(), ReadsDirectory: true,
	}
}

// Hello answers another node that looks for its cluster. A node with our id and
// another boot is refused: two processes with one id could vote twice.
func (d *Discovery) Hello(ctx context.Context, req *pb.HelloRequest) (*pb.HelloResponse, error) {
	// First: a node of another cluster may have our id, and an address that was one of this
	// cluster's. It must not end for that.
	if err := d.checkSameCluster(req); err != nil {
		return nil, err
	}
	if d.checkGeneration(req) != nil {
		me := d.Introduce() // enough for the caller to find out which of the two was removed
		return &pb.HelloResponse{
			ClusterId:  me.GetClusterId(),
			Generation: me.GetGeneration(),
			Recovered:  me.GetRecovered(),
		}, nil
	}
	if req.GetNodeId() == d.cfg.NodeID && req.GetBootId() != d.bootID {
		if req.GetAdmission() > d.identity.Admission(d.cfg.NodeID) {
			// This one was removed, and will hear of it. It must not end the other.
			return nil, status.Errorf(
				codes.Unavailable,
				"the node at %s is an older node with the id %q, which was removed: stop it",
				d.cfg.Advertise, d.cfg.NodeID,
			)
		}
		if d.conflict.Load() != nil {
			// This one has yielded. It must not suspend the other too.
			return nil, status.Errorf(codes.Unavailable, "the node at %s is a suspended node with the id %q: stop it",
				d.cfg.Advertise, d.cfg.NodeID)
		}
		if d.identity.ClusterID() == "" && req.GetClusterId() != "" {
			// This one is new, and has a copy of the other's settings.
			return nil, status.Errorf(
				codes.Unavailable,
				"the node at %s is a new node with the id %q, which is already in use: stop it",
				d.cfg.Advertise, d.cfg.NodeID,
			)
		}
		return nil, fmt.Errorf(
			"%w: node id %q is in use by a running node at %s: give this one its own id, or stop the other",
			hastate.ErrAlreadyExists, d.cfg.NodeID, d.cfg.Advertise,
		)
	}
	before, moved := d.identity.Address(req.GetNodeId())
	var directory *pb.Directory
	if req.GetNodeId() != d.cfg.NodeID {
		if err := d.checkReturned(req); err != nil {
			return nil, err
		}
		if d.meantForThisNode(ctx, req) && d.meet(req) {
			d.cfg.OnHello(req)
			directory = d.answerMember(ctx, req)
		}
	}
	me := d.Introduce()
	known := map[string]string{}
	// Only a survey reads the addresses, and it calls no node by its ID. The members' exchange
	// does, once a second.
	if _, _, to := transport.Incoming(ctx); to == "" {
		known = d.identity.Addresses()
		if nodes := d.rosterOf(d.raft.GetConfiguration().Configuration()); nodes.star {
			maps.DeleteFunc(known, func(id, _ string) bool { return !slices.Contains(nodes.voters, id) })
		}
	}
	if moved {
		// It has moved, or it is another node with the same id: then it has to find that one.
		known[req.GetNodeId()] = before
	}
	d.admission.dropUnmet(known)
	known[d.cfg.NodeID] = d.cfg.Advertise
	leaderAddress, leaderID := d.Leader()
	return &pb.HelloResponse{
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

// answerMember acts on what only a member may ask for. The directory has the passes of the gates.
func (d *Discovery) answerMember(ctx context.Context, req *pb.HelloRequest) *pb.Directory {
	_, _, to := transport.Incoming(ctx)
	if to == "" || req.GetClusterId() == "" || req.GetClusterId() != d.identity.ClusterID() {
		return nil
	}
	if req.GetDirectoryChanged() && d.roster().isSpoke() {
		d.GreetSoon(req.GetNodeId())
	}
	if !req.GetWantDirectory() {
		return nil
	}
	return d.directory(req.GetDirectoryVersion())
}

// meantForThisNode reports whether a Hello is meant for this node. A cluster that searches for a lost
// member also calls whichever new node has its address now, and must not recruit that one. A
// cluster that calls this node by its ID has it as a member, which rules out bootstrapping.
func (d *Discovery) meantForThisNode(ctx context.Context, req *pb.HelloRequest) bool {
	if d.identity.ClusterID() != "" || req.GetClusterId() == "" {
		return true
	}
	if _, _, to := transport.Incoming(ctx); string(to) != d.cfg.NodeID {
		return false
	}
	d.existing.note(req.GetNodeId(), req.GetClusterId(), true)
	return true
}

// checkSameCluster refuses a node that says it is of another cluster.
func (d *Discovery) checkSameCluster(req *pb.HelloRequest) error {
	mine := d.identity.ClusterID()
	if mine != "" && req.GetClusterId() != "" && req.GetClusterId() != mine {
		d.noteForeignCaller(req)
		return fmt.Errorf("%w: node %q belongs to cluster %s, this is cluster %s: correct its join list",
			hastate.ErrPrecondition, req.GetNodeId(), req.GetClusterId(), mine)
	}
	return input.CheckName("node id", req.GetNodeId())
}
