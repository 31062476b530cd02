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
	// boot and admission are those of the process that said so.
	boot            string
	admission       uint64
	level           uint32
	roleCertificate bool
	readsDirectory  bool
	gate            gateEntry
}

type gateEntry struct{ address, pass, certificate string }

func entryOf(g greeting) entry {
	e := entry{
		id:              g.GetNodeId(),
		address:         g.GetAddress(),
		version:         g.GetVersion(),
		profile:         g.GetProfile(),
		boot:            g.GetBootId(),
		admission:       g.GetAdmission(),
		level:           g.GetFeatureLevel(),
		roleCertificate: g.GetRoleCertificate(),
		readsDirectory:  g.GetReadsDirectory(),
	}
	if req, ok := g.(*pb.HelloRequest); ok {
		e.gate = gateEntry{
			req.GetGate().GetAddress(),
			req.GetGate().GetPass(),
			string(req.GetGate().GetCertificateSha256()),
		}
	}
	return e
}

func (e entry) hello() *pb.HelloRequest {
	h := &pb.HelloRequest{
		NodeId:          e.id,
		Address:         e.address,
		Version:         e.version,
		Profile:         e.profile,
		BootId:          e.boot,
		Admission:       e.admission,
		FeatureLevel:    e.level,
		RoleCertificate: e.roleCertificate,
		ReadsDirectory:  e.readsDirectory,
	}
	if e.gate.address != "" {
		h.Gate = &pb.Gate{Address: e.gate.address, Pass: e.gate.pass, CertificateSha256: []byte(e.gate.certificate)}
	}
	return h
}

// ownDirectory is the directory that this node serves. All callers of one moment share it.
type ownDirectory struct {
	mu      sync.Mutex
	built   time.Time
	changes uint64
	entries []entry
	full    *pb.Directory
}

// expire makes the next caller build the directory again.
func (o *ownDirectory) expire() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.built = time.Time{}
}

// directory returns what this node knows of the replicas, without the entries if the caller has
// their version.
func (d *Discovery) directory(version string) *pb.Directory {
	o := &d.own
	o.mu.Lock()
	defer o.mu.Unlock()
	if time.Since(o.built) >= timeralign.Step {
		next := &pb.Directory{Entries: o.full.GetEntries()}
		var entries []entry
		for _, p := range d.replicasHeard() {
			entries = append(entries, p.entry)
			next.AgeMs = append(next.AgeMs, clock.Millis(time.Since(p.at)))
			next.AppliedIndex = append(next.AppliedIndex, p.applied)
		}
		if !slices.Equal(entries, o.entries) {
			o.entries = entries
			o.changes++
			next.Entries = nil
			for _, e := range entries {
				next.Entries = append(next.Entries, e.hello())
			}
		}
		next.Version = fmt.Sprint(d.bootID, "-", o.changes)
		o.full = next
		o.built = time.Now()
	}
	if version == o.full.GetVersion() {
		return &pb.Directory{Version: version, AgeMs: o.full.GetAgeMs(), AppliedIndex: o.full.GetAppliedIndex()}
	}
	return o.full
}

// replicasHeard returns the latest news of each replica, this node included.
func (d *Discovery) replicasHeard() (heard []progress) {
	r := d.roster()
	if !r.votes {
		me := d.cfg.MemberHello()
		heard = append(heard, progress{entry: entryOf(me), applied: me.GetAppliedIndex(), at: time.Now()})
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, id := range r.replicas {
		if p, ok := d.progress[id]; ok {
			heard = append(heard, p)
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
	for _, e := range d.mergeDirectory(hub, dir, asked) {
		d.noteAddress(e.id, e.address, e.admission)
		hello := e.hello()
		hello.ClusterId = d.identity.ClusterID()
		d.cfg.OnHello(hello)
	}
}

// mergeDirectory returns the entries that have changed.
func (d *Discovery) mergeDirectory(hub string, dir *pb.Directory, asked time.Time) (changed []entry) {
	r := d.roster()
	isReplica := make(map[string]bool, len(r.replicas))
	for _, id := range r.replicas {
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
	if slices.Contains(r.voters, hub) {
		d.voterDirectoryAt = time.Now()
	}
	const oldest = 365 * 24 * time.Hour // so that no age overflows
	for i, e := range known.entries {
		//nolint:gosec // bounded
		at := asked.Add(-time.Duration(min(dir.GetAgeMs()[i], clock.Millis(oldest))) * time.Millisecond)
		before := d.progress[e.id]
		if !isReplica[e.id] || !at.After(before.at) || e.admission < before.admission {
			continue
		}
		if e != before.entry || !before.relayed {
			changed = append(changed, e)
		}
		d.progress[e.id] = progress{
			entry:   e,
			applied: dir.GetAppliedIndex()[i],
			at:      at,
			relayed: true,
			reached: before.reached,
		}
	}
	return changed
}
