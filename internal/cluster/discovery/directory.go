// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/storage/datadir"
)

// entry is the part of a node's greeting that rarely changes. It is comparable.
type entry struct {
	id      string
	address string
	version string
	profile string
	// bootID identifies the process that sent the greeting.
	bootID string
	// admission is that process's admission number.
	admission       uint64
	level           uint32
	roleCertificate bool
	gate            gateEntry
	weights         string
}

// gateEntry is a peerpb.Gate in comparable form.
type gateEntry struct {
	address     string
	pass        string
	certificate string
}

func entryOf(peer greeting) entry {
	info := entry{
		id:              peer.GetNodeId(),
		address:         peer.GetAddress(),
		version:         peer.GetVersion(),
		profile:         peer.GetProfile(),
		bootID:          peer.GetBootId(),
		admission:       peer.GetAdmission(),
		level:           peer.GetFeatureLevel(),
		roleCertificate: peer.GetRoleCertificate(),
	}
	if req, ok := peer.(*peerpb.HelloRequest); ok {
		info.weights = req.GetWeights()
		info.gate = gateEntry{
			address:     req.GetGate().GetAddress(),
			pass:        req.GetGate().GetPass(),
			certificate: string(req.GetGate().GetCertificateSha256()),
		}
	}
	return info
}

// hello is the inverse of entryOf.
func (e entry) hello() *peerpb.HelloRequest {
	req := &peerpb.HelloRequest{
		NodeId:          e.id,
		Address:         e.address,
		Version:         e.version,
		Profile:         e.profile,
		BootId:          e.bootID,
		Admission:       e.admission,
		FeatureLevel:    e.level,
		RoleCertificate: e.roleCertificate,
		ReadsDirectory:  true,
		Weights:         e.weights,
	}
	if e.gate.address != "" {
		req.Gate = &peerpb.Gate{
			Address:           e.gate.address,
			Pass:              e.gate.pass,
			CertificateSha256: []byte(e.gate.certificate),
		}
	}
	return req
}

// ownDirectory caches the directory that this node serves, so that callers at about the same time
// share it.
type ownDirectory struct {
	// mu guards the fields below.
	mu      sync.Mutex
	builtAt time.Time
	// changes counts the changes of entries. It is part of the directory's version.
	changes uint64
	entries []entry
	// full is the directory with its entries. It is replaced, and never modified.
	full *peerpb.Directory
}

// expire makes the next caller build the directory again.
func (o *ownDirectory) expire() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.builtAt = time.Time{}
}

// directory returns what this node knows of the replicas. version is that of the caller's copy. If
// it is current, the response has only the ages and indexes, and not the entries.
func (d *Discovery) directory(version string) *peerpb.Directory {
	own := &d.ownDirectory
	own.mu.Lock()
	defer own.mu.Unlock()
	if time.Since(own.builtAt) >= clock.AlignStep {
		own.rebuild(d.bootID, d.replicasHeard())
	}
	if version == own.full.GetVersion() {
		return &peerpb.Directory{Version: version, AgeMs: own.full.GetAgeMs(), AppliedIndex: own.full.GetAppliedIndex()}
	}
	return own.full
}

// rebuild replaces the cached directory. Its version changes only with its entries, not with their
// ages and indexes. o.mu must be held.
func (o *ownDirectory) rebuild(bootID string, replicas []peerState) {
	next := &peerpb.Directory{Entries: o.full.GetEntries()}
	var entries []entry
	for _, replica := range replicas {
		entries = append(entries, replica.entry)
		next.AgeMs = append(next.AgeMs, clock.Millis(time.Since(replica.heardAt)))
		next.AppliedIndex = append(next.AppliedIndex, replica.applied)
	}
	if !slices.Equal(entries, o.entries) {
		o.entries = entries
		o.changes++
		next.Entries = nil
		for _, info := range entries {
			next.Entries = append(next.Entries, info.hello())
		}
	}
	next.Version = fmt.Sprint(bootID, "-", o.changes)
	o.full = next
	o.builtAt = time.Now()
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

// readDirectory takes from a hub's directory what is newer than this node's own knowledge, as if
// those replicas had greeted this node. asked is when the directory was requested.
func (d *Discovery) readDirectory(hub string, dir *peerpb.Directory, asked time.Time) {
	for _, info := range d.mergeDirectory(hub, dir, asked) {
		d.noteAddress(info.id, info.address, info.admission)
		hello := info.hello()
		hello.ClusterId = d.identity.ClusterID()
		d.cfg.OnHello(hello)
	}
}

// mergeDirectory updates d.peers from a hub's directory, and returns the entries that have changed.
func (d *Discovery) mergeDirectory(hub string, dir *peerpb.Directory, asked time.Time) (changed []entry) {
	nodes := d.roster()
	isReplica := make(map[string]bool, len(nodes.replicas))
	for _, id := range nodes.replicas {
		isReplica[id] = true
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	entries, ok := d.storeDirectory(hub, dir)
	if !ok {
		return nil
	}
	if nodes.hasVoter(hub) {
		d.voterDirectoryAt = time.Now()
	}

	// Keep each entry that is about a current replica, is newer than what this node has, and is not
	// from an earlier admission of that ID. Ages count back from when the directory was requested.
	const oldest = 365 * 24 * time.Hour // so that no age overflows
	for i, info := range entries {
		ageMS := min(dir.GetAgeMs()[i], clock.Millis(oldest))
		heardAt := asked.Add(-time.Duration(ageMS) * time.Millisecond) //nolint:gosec // bounded
		before := d.peers[info.id]
		isNewer := heardAt.After(before.heardAt) && info.admission >= before.admission
		if !isReplica[info.id] || !isNewer {
			continue
		}
		if info != before.entry || !before.relayed {
			changed = append(changed, info)
		}
		d.peers[info.id] = peerState{
			entry:     info,
			applied:   dir.GetAppliedIndex()[i],
			heardAt:   heardAt,
			relayed:   true,
			reachedAt: before.reachedAt,
		}
	}
	return changed
}

// storeDirectory returns the entries of a hub's directory. It caches them, because a response has
// them only when their version is new. ok is false if there are too many, or if their number does
// not match the response's ages and indexes. d.mu must be held.
func (d *Discovery) storeDirectory(hub string, dir *peerpb.Directory) (entries []entry, ok bool) {
	stored := d.directories[hub]
	if stored.version != dir.GetVersion() {
		stored = directoryCopy{version: dir.GetVersion()}
		for _, hello := range dir.GetEntries() {
			stored.entries = append(stored.entries, entryOf(hello))
		}
	}
	count := len(stored.entries)
	if count > datadir.MaxAddresses+1 || count != len(dir.GetAgeMs()) || count != len(dir.GetAppliedIndex()) {
		// Responses may have arrived out of order. Drop the copy, to get all entries again.
		delete(d.directories, hub)
		return nil, false
	}
	d.directories[hub] = stored
	return stored.entries, true
}
