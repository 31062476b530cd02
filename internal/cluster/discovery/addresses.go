// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Leader is the address and the id of the leader, empty if none is known.
func (d *Discovery) Leader() (address, id string) {
	_, leader := d.raft.LeaderWithID()
	if leader == "" {
		return "", ""
	}
	if string(leader) == d.cfg.NodeID {
		return d.cfg.Advertise, d.cfg.NodeID
	}
	address, err := d.identity.Resolve(leader)
	if err != nil {
		return "", string(leader)
	}
	return address, string(leader)
}

// AddressOf is the address of a node, empty if it is not known.
func (d *Discovery) AddressOf(id raft.ServerID) string {
	if string(id) == d.cfg.NodeID {
		return d.cfg.Advertise
	}
	address, err := d.identity.Resolve(id)
	if err != nil {
		return ""
	}
	return address
}

// noteAddress keeps a node's address and admission number in memory, and reports whether either is
// new. An admission of 0 keeps the known number. A full address table is logged, and is not fatal.
func (d *Discovery) noteAddress(id, address string, admission uint64) bool {
	changed, err := d.identity.Learn(id, address, admission)
	if err != nil {
		d.warnFull.Do(func() { d.log.Warn("cannot record the address of a peer", "error", err) })
	}
	return changed
}

// forget drops everything that is known of a node that has left.
func (d *Discovery) forget(id string) {
	// Disconnect, or an append to that node could block for a long time.
	d.transport.Disconnect(raft.ServerAddress(id))
	d.cfg.OnForget(id)
	d.silences.Delete(id)
	d.mu.Lock()
	delete(d.peers, id)
	delete(d.directories, id)
	delete(d.standIns.failed, id)
	d.mu.Unlock()
	d.warnUnsaved(d.identity.Forget(id))
}

// forgetNonMembers drops the addresses of nodes whose removal this one has missed. It reports false
// and does nothing while this node is behind, because it may need members that it does not know
// yet.
func (d *Discovery) forgetNonMembers() bool {
	if ready, _ := d.cfg.Ready(); !ready {
		return false
	}
	servers := d.raft.GetConfiguration().Configuration().Servers
	// A member is in the Raft configuration, or at least has a record, which is written first.
	others := d.identity.Addresses()
	for _, server := range servers {
		delete(others, string(server.ID))
	}
	for id := range others {
		if d.hasRecord(id) {
			continue
		}
		d.forget(id)
		d.log.Info("forgot a node that is not a member", "peer", id)
	}
	return true
}

// learnRecord takes a member's address from its record. recorded has the address in each member's
// previous record, and is updated.
func (d *Discovery) learnRecord(recorded map[string]string, record *pb.Member, atStart bool) {
	id := record.GetNodeId()
	address := record.GetAddress()
	_, known := d.identity.Address(id)
	// A node that has moved announces that itself, but its record changes only once there is a
	// leader. So neither an unchanged record nor one that is found at start replaces a known
	// address.
	stale := known && (atStart || recorded[id] == address)
	recorded[id] = address
	if stale {
		return
	}

	if changed := d.noteAddress(id, address, 0); changed {
		d.log.Info("member address", "peer", id, "address", address)
	}
}

// FollowMembers keeps the addresses on disk in step with the member records until ctx ends, so that
// a whole cluster can restart. It also forgets the nodes that were removed.
func (d *Discovery) FollowMembers(ctx context.Context) error {
	defer func() { d.warnUnsaved(d.identity.Save()) }()
	var members, greeted map[string]bool
	recorded := map[string]string{}
	for atStart := true; ; atStart = false {
		changed := d.machine.Changed()
		members = d.syncMembers(members, recorded, atStart)
		var recheck <-chan time.Time
		if done := d.forgetNonMembers(); !done {
			recheck = time.After(clock.InAligned(recheckInterval))
		}

		// Once the cluster's ID is known, greet each new member. The two nodes may not know each
		// other's gates.
		if cluster := d.machine.ClusterID(); cluster != "" {
			if err := d.identity.Pin(cluster); err != nil {
				return err
			}
			for id := range members {
				if !greeted[id] {
					d.GreetSoon(id)
				}
			}
			greeted = members
		}
		d.warnUnsaved(d.identity.Save())

		// Wait for the next change of the state. A spoke polls instead, because each lease renewal
		// is a change and a pass reads every record. The directory brings it the urgent news.
		if d.roster().isSpoke() {
			changed = nil
			recheck = time.After(clock.InAligned(2 * recheckInterval))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-recheck:
		}
	}
}

// syncMembers learns the addresses in the member records, and forgets the nodes in before that have
// no record any more. It returns the IDs of the current members. recorded and atStart are passed on
// to learnRecord.
func (d *Discovery) syncMembers(before map[string]bool, recorded map[string]string, atStart bool) map[string]bool {
	members := map[string]bool{}
	for _, record := range d.machine.Members() {
		members[record.GetNodeId()] = true
		d.learnRecord(recorded, record, atStart)
	}
	if len(members) == 0 {
		return before // a halted state shows no members, but the gate still needs their addresses
	}
	for id := range before {
		if !members[id] && id != d.cfg.NodeID {
			d.forget(id)
		}
	}
	return members
}

// warnUnsaved logs a failure to write what was learned about a peer to node.json. It is still in
// memory, and a peer that moves must not make a node with a full disk exit.
func (d *Discovery) warnUnsaved(err error) {
	if err != nil {
		d.log.Warn("cannot save the list of peers; it is kept in memory", "error", err)
	}
}
