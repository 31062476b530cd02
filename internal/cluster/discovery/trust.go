// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// checkSameCluster refuses a node of another cluster, and a node with an invalid ID.
func (d *Discovery) checkSameCluster(req *peerpb.HelloRequest) error {
	mine := d.identity.ClusterID()
	if mine != "" && req.GetClusterId() != "" && req.GetClusterId() != mine {
		d.noteForeignCaller(req)
		return refuseForeign(mine, fmt.Errorf("%w: node %q belongs to cluster %s, this is cluster %s: "+
			"correct its join list",
			hastate.ErrPrecondition, req.GetNodeId(), req.GetClusterId(), mine))
	}
	return input.CheckName("node id", req.GetNodeId())
}

// checkReplaced refuses a removed node whose ID has since been given to another. With its old data,
// it would be a second voter with that ID. A node that is not in the cluster yet passes, because it
// has no admission number.
func (d *Discovery) checkReplaced(peer greeting) error {
	cluster := d.identity.ClusterID()
	id := peer.GetNodeId()
	sameCluster := cluster != "" && peer.GetClusterId() == cluster
	if sameCluster && peer.GetAdmission() < d.identity.Admission(id) {
		return fmt.Errorf("%w: node id %q is in use by another node, which was admitted after this one was removed: "+
			"stop this one; to add its host again, start a node with a new id and a new --data-dir",
			hastate.ErrAlreadyExists, id)
	}
	return nil
}

// checkNotStale refuses a node that was replaced (see checkReplaced), or that was started from an
// older copy of its data and has forgotten what it acknowledged. This node notices such a copy only
// if it has kept running since it heard from the earlier process. Whatever the stale node did
// before this check is not undone.
func (d *Discovery) checkNotStale(peer greeting) error {
	if err := d.checkReplaced(peer); err != nil {
		return err
	}
	d.mu.Lock()
	before := d.peers[peer.GetNodeId()]
	d.mu.Unlock()
	// The same member has restarted if it has a new boot ID, but the same admission.
	restarted := before.bootID != peer.GetBootId() &&
		before.admission == peer.GetAdmission() &&
		peer.GetClusterId() != ""
	found := peer.GetFoundIndex() // where its data ended at its start, or 0 if none or unknown
	lostEntries := found > 0 && found < before.applied
	if restarted && lostEntries {
		return fmt.Errorf("%w: node %q had applied log entry %d, but was started with data only up to %d, "+
			"probably an older copy: start it with its current data directory; if that is lost, replace the member",
			hastate.ErrAlreadyExists, peer.GetNodeId(), before.applied, found)
	}
	return nil
}

// trusts reports whether a node's greeting may be stored. Once this node has a cluster, it trusts
// only that cluster's members. Otherwise a new node that was given a member's ID by mistake would
// replace that member's address, and cut it off.
func (d *Discovery) trusts(peer greeting) bool {
	id := peer.GetNodeId()
	cluster := d.identity.ClusterID()
	if cluster == "" {
		// This node has no cluster yet. It trusts founders, any cluster's members and known nodes.
		_, known := d.identity.Address(id)
		waitsToJoin := peer.GetClusterId() == "" && peer.GetBootstrapExpect() == 0
		if known || !waitsToJoin {
			return true
		}
		// A whole fleet may be waiting to join. Store only a few of them, because all founders must
		// reach each node that one of them knows.
		return d.cfg.BootstrapExpect > 0 && d.Peers() < d.cfg.BootstrapExpect
	}

	servers := d.raft.GetConfiguration().Configuration().Servers
	if peer.GetClusterId() == cluster {
		// If this node has just been admitted, it knows no members until it has the log.
		return len(servers) == 0 || d.isMember(id, servers)
	}
	// The peer does not name this cluster. Trust it only as a voter of the first configuration that
	// has not received the log yet: it is in the configuration, but has no member record.
	return !d.hasRecord(id) && hasServer(servers, id)
}

// isMember reports whether a node is a member, or about to be one: its record is written before the
// configuration. servers is the log's configuration, which is newer than the state's after a start.
func (d *Discovery) isMember(id string, servers []raft.Server) bool {
	return hasServer(servers, id) || d.hasRecord(id)
}

// hasRecord reports whether the state has a member record for a node.
func (d *Discovery) hasRecord(id string) bool {
	return slices.ContainsFunc(d.machine.Members(), func(record *pb.Member) bool { return record.GetNodeId() == id })
}

func hasServer(servers []raft.Server, id string) bool {
	return slices.ContainsFunc(servers, func(server raft.Server) bool { return string(server.ID) == id })
}
