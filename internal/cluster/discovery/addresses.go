// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/timeralign"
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

// noteAddress remembers where a node is and its admission, in memory, and reports whether either is
// news. That there is no room for it is no reason to end.
func (d *Discovery) noteAddress(id, address string, admission uint64) bool {
	news, err := d.identity.Learn(id, address, admission)
	if err != nil {
		d.warnFull.Do(func() { d.log.Warn("cannot record the address of a peer", "error", err) })
	}
	return news
}

// forget drops all that is kept of a node that has left.
func (d *Discovery) forget(id string) {
	// An append that waits for it would wait for a long time.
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

// forgetNonMembers drops the addresses of nodes that were removed while this one did not look. It
// reports whether it could tell who belongs here: a node that is behind could need those whom it
// does not know yet.
func (d *Discovery) forgetNonMembers() bool {
	if ready, _ := d.cfg.Ready(); !ready {
		return false
	}
	servers := d.raft.GetConfiguration().Configuration().Servers
	strangers := d.identity.Addresses()
	for _, server := range servers {
		delete(strangers, string(server.ID))
	}
	for id := range strangers {
		if d.hasRecord(id) {
			continue
		}
		d.forget(id)
		d.log.Info("forgot a node that is not a member", "peer", id)
	}
	return true
}

// learnRecord remembers where a node is by its record, unless the record says what it had said
// before (recorded, by node). One that has moved tells of it itself, and its record changes only
// when there is a leader again. So the records that are found at start replace no known address
// either.
func (d *Discovery) learnRecord(recorded map[string]string, record *pb.Member, atStart bool) {
	id := record.GetNodeId()
	address := record.GetAddress()
	_, known := d.identity.Address(id)
	stale := known && (atStart || recorded[id] == address)
	recorded[id] = address
	if !stale && d.noteAddress(id, address, 0) {
		d.log.Info("member address", "peer", id, "address", address)
	}
}

// FollowMembers keeps the addresses on disk in step with the member records, so
// that a whole cluster can restart, and lets go of nodes that were removed.
func (d *Discovery) FollowMembers(ctx context.Context) error {
	members := map[string]bool{}
	greeted := members // as this node knew its cluster
	defer func() { d.warnUnsaved(d.identity.Save()) }()
	recorded := map[string]string{}
	for atStart := true; ; atStart = false {
		changed := d.machine.Changed()
		before := members
		members = map[string]bool{}
		for _, record := range d.machine.Members() {
			members[record.GetNodeId()] = true
			d.learnRecord(recorded, record, atStart)
		}
		if len(members) == 0 { // a halted state shows none, but the gate still needs their addresses
			members = before
		}
		for id := range before {
			if !members[id] && id != d.cfg.NodeID {
				d.forget(id)
			}
		}
		var later <-chan time.Time
		if !d.forgetNonMembers() {
			later = time.After(timeralign.In(recheckInterval))
		}
		if cluster := d.machine.ClusterID(); cluster != "" {
			if err := d.identity.Pin(cluster); err != nil {
				return err
			}
			for id := range members {
				if !greeted[id] {
					d.GreetSoon(id) // it may not know the gate here, nor this node its gate
				}
			}
			greeted = members
		}
		d.warnUnsaved(d.identity.Save())
		if d.roster().isSpoke() {
			// Each renewal is a change, and a pass reads every record. The directory has the urgent
			// news.
			changed = nil
			later = time.After(timeralign.In(2 * recheckInterval))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-later:
		}
	}
}
