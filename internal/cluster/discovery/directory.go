// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/timeralign"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// entry is what a node says of itself that rarely changes.
type entry struct {
	id      string
	address string
	version string
	profile string
	// bootID and admission are those of the process that said so.
	bootID            string
	admission       uint64
	level           uint32
	roleCertificate bool
	readsDirectory  bool
	gate            gateEntry
}

type gateEntry struct{ address, pass, certificate string }

func entryOf(peer greeting) entry {
	info := entry{
		id:              peer.GetNodeId(),
		address:         peer.GetAddress(),
		version:         peer.GetVersion(),
		profile:         peer.GetProfile(),
		bootID:            peer.GetBootId(),
		admission:       peer.GetAdmission(),
		level:           peer.GetFeatureLevel(),
		roleCertificate: peer.GetRoleCertificate(),
		readsDirectory:  peer.GetReadsDirectory(),
	}
	if req, ok := peer.(*pb.HelloRequest); ok {
		info.gate = gateEntry{
			req.GetGate().GetAddress(),
			req.GetGate().GetPass(),
			string(req.GetGate().GetCertificateSha256()),
		}
	}
	return info
}

func (e entry) hello() *pb.HelloRequest {
	req := &pb.HelloRequest{
		NodeId:          e.id,
		Address:         e.address,
		Version:         e.version,
		Profile:         e.profile,
		BootId:          e.bootID,
		Admission:       e.admission,
		FeatureLevel:    e.level,
		RoleCertificate: e.roleCertificate,
		ReadsDirectory:  e.readsDirectory,
	}
	if e.gate.address != "" {
		req.Gate = &pb.Gate{Address: e.gate.address, Pass: e.gate.pass, CertificateSha256: []byte(e.gate.certificate)}
	}
	return req
}

// ownDirectory is the directory that this node serves. All callers of one moment share it.
type ownDirectory struct {
	mu      sync.Mutex
	builtAt   time.Time
	changes uint64
	entries []entry
	full    *pb.Directory
}

// expire makes the next caller build the directory again.
func (o *ownDirectory) expire() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.builtAt = time.Time{}
}

// directory returns what this node knows of the replicas, without the entries if the caller has
// their version.
func (d *Discovery) directory(version string) *pb.Directory {
	own := &d.ownDirectory
	own.mu.Lock()
	defer own.mu.Unlock()
	if time.Since(own.builtAt) >= timeralign.Step {
		next := &pb.Directory{Entries: own.full.GetEntries()}
		var entries []entry
		for _, peer := range d.replicasHeard() {
			entries = append(entries, peer.entry)
			next.AgeMs = append(next.AgeMs, clock.Millis(time.Since(peer.heardAt)))
			next.AppliedIndex = append(next.AppliedIndex, peer.applied)
		}
		if !slices.Equal(entries, own.entries) {
			own.entries = entries
			own.changes++
			next.Entries = nil
			for _, info := range entries {
				next.Entries = append(next.Entries, info.hello())
			}
		}
		next.Version = fmt.Sprint(d.bootID, "-", own.changes)
		own.full = next
		own.builtAt = time.Now()
	}
	if version == own.full.GetVersion() {
		return &pb.Directory{Version: version, AgeMs: own.full.GetAgeMs(), AppliedIndex: own.full.GetAppliedIndex()}
	}
	return own.full
}

// replicasHeard returns the latest news of each replica, this node included.
func (d *Discovery) replicasHeard() (heard []peerState) {
	nodes := d.roster()
	if !nodes.isVoter {
		me := d.cfg.MemberHello()
		heard = append(heard, peerState{entry: entryOf(me), applied: me.GetAppliedIndex(), heardAt: time.Now()})
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, id := range nodes.replicas {
		if peer, ok := d.peers[id]; ok {
			heard = append(heard, peer)
		}
	}
	return heard
}

// directoryCopy has the entries of another node's directory.
type directoryCopy struct {
	version string
	entries []entry
}

// readDirectory takes from a hub's directory what is newer than this node's own knowledge. The ages
// count from asked.
func (d *Discovery) readDirectory(hub string, dir *pb.Directory, asked time.Time) {
	for _, info := range d.mergeDirectory(hub, dir, asked) {
		d.noteAddress(info.id, info.address, info.admission)
		hello := info.hello()
		hello.ClusterId = d.identity.ClusterID()
		d.cfg.OnHello(hello)
	}
}

// mergeDirectory returns the entries that have changed.
func (d *Discovery) mergeDirectory(hub string, dir *pb.Directory, asked time.Time) (changed []entry) {
	nodes := d.roster()
	isReplica := make(map[string]bool, len(nodes.replicas))
	for _, id := range nodes.replicas {
		isReplica[id] = true
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	known := d.directories[hub]
	if known.version != dir.GetVersion() {
		known = directoryCopy{version: dir.GetVersion()}
		for _, hello := range dir.GetEntries() {
			known.entries = append(known.entries, entryOf(hello))
		}
	}
	n := len(known.entries)
	if n > datadir.MaxAddresses+1 || n != len(dir.GetAgeMs()) || n != len(dir.GetAppliedIndex()) {
		delete(d.directories, hub) // two responses have crossed, so ask for the entries again
		return nil
	}
	d.directories[hub] = known
	if slices.Contains(nodes.voters, hub) {
		d.voterDirectoryAt = time.Now()
	}
	const oldest = 365 * 24 * time.Hour // so that no age overflows
	for i, info := range known.entries {
		//nolint:gosec // bounded
		at := asked.Add(-time.Duration(min(dir.GetAgeMs()[i], clock.Millis(oldest))) * time.Millisecond)
		before := d.peers[info.id]
		if !isReplica[info.id] || !at.After(before.heardAt) || info.admission < before.admission {
			continue
		}
		if info != before.entry || !before.relayed {
			changed = append(changed, info)
		}
		d.peers[info.id] = peerState{
			entry:   info,
			applied: dir.GetAppliedIndex()[i],
			heardAt:      at,
			relayed: true,
			reachedAt: before.reachedAt,
		}
	}
	return changed
}
