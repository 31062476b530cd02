// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/cluster/member"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/storage/datadir"
)

// peerState is the latest news of another node.
type peerState struct {
	entry
	// applied is the node's applied index.
	applied uint64
	// heardAt is when the news is from.
	heardAt time.Time
	// relayed is set if the news is from a directory.
	relayed bool
	// reachedAt is when it last responded over the transport, at the address that this node has for
	// it.
	reachedAt time.Time
}

// notePeer stores a node's greeting, and reports whether it replaces a known gate.
func (d *Discovery) notePeer(peer greeting) (newGate bool) {
	info := entryOf(peer)
	d.mu.Lock()
	defer d.mu.Unlock()
	before, known := d.peers[info.id]
	if !known && len(d.peers) >= datadir.MaxAddresses {
		return false
	}
	if info.gate.address == "" {
		// Keep the known gate. Only a member's request names it, and a response never does.
		info.gate = before.gate
	}
	if info.bootID != before.bootID {
		// The node has restarted, and no longer knows this node's gate. Mark it as not reached, so
		// that the next round greets it.
		before.reachedAt = time.Time{}
	}
	d.peers[info.id] = peerState{
		entry:     info,
		applied:   peer.GetAppliedIndex(),
		heardAt:   time.Now(),
		reachedAt: before.reachedAt,
	}
	return before.gate.address != "" && before.gate != info.gate
}

// noteReached records that a known node has just responded.
func (d *Discovery) noteReached(id string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if peer, known := d.peers[id]; known {
		peer.reachedAt = time.Now()
		d.peers[id] = peer
	}
}

// standInDelay is how much longer relayed news may take without the voters: the replicas must first
// turn to the stand-ins.
const standInDelay = heardWithin + 2*ExchangeInterval

// Seen is what membership knows of another node.
func (d *Discovery) Seen(id raft.ServerID) (member.Seen, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	peer, ok := d.peers[string(id)]
	seen := member.Seen{
		Applied:         peer.applied,
		Version:         peer.version,
		FeatureLevel:    peer.level,
		RoleCertificate: peer.roleCertificate,
		Age:             time.Since(peer.heardAt),
	}
	// Relayed news may be older than usual while the replicas turn to the stand-ins.
	votersSilent := time.Since(d.voterDirectoryAt) > ExchangeInterval*3/2
	if peer.relayed && votersSilent {
		seen.Grace = standInDelay
	}
	return seen, ok
}

// Peers counts the other nodes that this one has heard from.
func (d *Discovery) Peers() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.peers)
}

// OtherProfiles names each node with a different timing profile. Nodes with shorter
// timeouts take a leader with longer ones for dead. It is not part of Problems, because every node
// would report every other.
func (d *Discovery) OtherProfiles() (problems []problem.Problem) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(d.peers)) {
		if theirs := d.peers[id].profile; theirs != "" && theirs != d.cfg.Profile {
			problems = append(problems, problem.New(problem.ProfileDiffers, problem.Subject{Node: id},
				"node %s has the profile %q, this one %q", id, theirs, d.cfg.Profile).
				Fix("give all nodes the same --profile").
				FixInFleet("set profile in fleet.yaml, and run 'hactl apply'"))
		}
	}
	return problems
}
