// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/storage/purge"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// auditSlack is by how much the time of a purge's audit entry may follow that of its record.
const auditSlack = time.Minute

// Removals is what clusters have purged or revoked, which a restore must not bring back. The zero
// value has none.
type Removals struct {
	// purges are by the IDs of their records.
	purges map[string]purge.Record
	// keys are the records of the removed client keys.
	keys []*pb.Session
	// certificates are the revoked ones.
	certificates []*pb.RevokedCertificate
	// partial are the audit entries of purges, which lack some of their selectors.
	partial []*pb.AuditEntry
	// unreadable are the IDs of records that do not parse.
	unreadable []string
}

// Add adds other removals.
func (r *Removals) Add(other Removals) {
	for _, record := range other.purges {
		r.addPurge(record)
	}
	r.keys = append(r.keys, other.keys...)
	r.certificates = append(r.certificates, other.certificates...)
	r.partial = append(r.partial, other.partial...)
	r.unreadable = append(r.unreadable, other.unreadable...)
}

// addPurge keeps the last run of each purge.
func (r *Removals) addPurge(record purge.Record) {
	if r.purges == nil {
		r.purges = map[string]purge.Record{}
	}
	if id := record.ID(); record.UnixMs > r.purges[id].UnixMs {
		r.purges[id] = record
	}
}

// Check returns an error if a purge cannot be repeated. One that the audit trail has only in part
// counts as run again once there is the record of a later one.
func (r *Removals) Check() error {
	if len(r.unreadable) > 0 {
		return fmt.Errorf("%w: the session %s/%s is not the record of a purge: delete it",
			hastate.ErrPrecondition, auth.FleetGroup, r.unreadable[0])
	}
	var newest int64
	for _, record := range r.purges {
		if !record.Audited {
			newest = max(newest, record.UnixMs)
		}
	}
	for _, entry := range r.partial {
		if entry.GetUnixMs() > newest+auditSlack.Milliseconds() {
			when := time.UnixMilli(entry.GetUnixMs()).UTC().Format(time.RFC3339)
			return fmt.Errorf("%w: the purge of %s (%s) is recorded only in part, and would be undone: run it again",
				hastate.ErrPrecondition, when, entry.GetTarget())
		}
	}
	return nil
}

// Removals returns those of the state, for the restore of a backup that was written at some time.
func (m *Machine) Removals(backupUnixMs int64) (r Removals, err error) {
	r.certificates = m.RevokedCertificates()
	r.keys, err = m.fleetRecords(auth.RemovedKeyPrefix)
	if err != nil {
		return r, err
	}
	stored, err := m.fleetRecords(purge.RecordPrefix)
	if err != nil {
		return r, err
	}
	for _, session := range stored {
		record, err := purge.Decode(session.GetValue())
		if err != nil {
			r.unreadable = append(r.unreadable, session.GetId())
			continue
		}
		r.addPurge(record)
	}

	query := AuditQuery{SinceUnixMs: backupUnixMs, Limit: maxAuditPage}
	for {
		entries, next := m.Audit(query)
		for _, entry := range entries {
			r.addAudited(entry)
		}
		if next == 0 {
			return r, nil
		}
		query.Before = next
	}
}

// addAudited adds the purge of an audit entry, unless it has a record.
func (r *Removals) addAudited(entry *pb.AuditEntry) {
	records, whole := purge.FromAudit(entry)
	if !whole {
		r.partial = append(r.partial, entry)
	}
	for _, record := range records {
		if record.UnixMs > r.purges[record.ID()].UnixMs+auditSlack.Milliseconds() {
			r.addPurge(record)
		}
	}
}

// ReadRemovals returns the Removals of a later backup. r gives its state, and h is the header of its
// archive. It uses a temporary file at path.
func ReadRemovals(path string, r io.Reader, h *pb.ArchiveHeader, backupUnixMs int64) (_ Removals, err error) {
	defer func() { err = errors.Join(err, removeStale(path)) }()
	if err := writeAside(r, h, path); err != nil {
		return Removals{}, err
	}
	// Open checks the whole file, so no read fails later.
	m, err := Open(Options{Path: path, Halt: func(error) {}, quickBytes: math.MaxInt64, shrinkBytes: math.MaxInt64})
	if err != nil {
		return Removals{}, err
	}
	removals, err := m.Removals(backupUnixMs)
	return removals, errors.Join(err, m.Close())
}

// fleetRecords returns the sessions of auth.FleetGroup whose IDs have a prefix.
func (m *Machine) fleetRecords(prefix string) (records []*pb.Session, err error) {
	query := SessionQuery{Group: auth.FleetGroup, Prefix: prefix}
	for {
		page, err := m.Sessions(query)
		if err != nil {
			return nil, err
		}
		records = append(records, page.Sessions...)
		if page.Next == "" {
			return records, nil
		}
		query.After = page.Next
	}
}

// LastRemoval returns the revision of the newest record of a purge or a removed key, or 0.
func (m *Machine) LastRemoval() (revision uint64) {
	for _, prefix := range []string{purge.RecordPrefix, auth.RemovedKeyPrefix} {
		records, _ := m.fleetRecords(prefix) // a damaged session halts the node
		for _, record := range records {
			revision = max(revision, record.GetRevision())
		}
	}
	return revision
}

// isRemoval reports whether a session is the record of a purge or of a removed key.
func isRemoval(x *pb.Session) bool {
	return x.GetGroup() == auth.FleetGroup &&
		(strings.HasPrefix(x.GetId(), purge.RecordPrefix) || strings.HasPrefix(x.GetId(), auth.RemovedKeyPrefix))
}

// repeatRemovals deletes what was purged after the backup, and adds the records of all removals. It
// is a part of the state that is being made, so no client sees the state without it.
func (r *rebase) repeatRemovals() error {
	inBackup, err := r.archivedFleetRecords()
	if err != nil {
		return err
	}
	changes := map[string]*pb.Session{} // by key; nil deletes
	add := func(x *pb.Session) {
		x = state.Remake(x, x.GetValue())
		x.Revision = r.meta.revision
		x.CreateRevision = r.meta.revision
		if x.GetTtlMs() != 0 {
			x.WrittenAgeMs = r.meta.age
		}
		changes[state.PairKey(auth.FleetGroup, x.GetId())] = x
	}

	// A restore changes no host, so what a running cluster knows about its hosts stays.
	for id, record := range inBackup {
		if r.live != nil && !isRemoval(record) {
			changes[state.PairKey(auth.FleetGroup, id)] = nil
		}
	}
	for _, record := range r.liveFleet {
		if !isRemoval(record) {
			add(record)
		}
	}
	for _, record := range r.removals.keys {
		add(record)
	}

	var repeated []purge.Record
	for id, record := range r.removals.purges {
		earlier, _ := purge.Decode(inBackup[id].GetValue()) // the backup may have none
		if record.Follows(earlier, r.wall) {
			repeated = append(repeated, record)
		}
		if record.UnixMs > earlier.UnixMs {
			add(&pb.Session{Group: auth.FleetGroup, Id: id, Value: record.Encode()})
		}
	}
	if len(repeated) > 0 {
		isPurged := purge.Matcher(repeated)
		err := r.eachSession("", func(key string, x *pb.Session) {
			if isPurged(x) {
				changes[key] = nil
			}
		})
		if err != nil {
			return err
		}
	}

	// Once this is set, each member erases the deleted sessions from every state that it receives.
	isPurge := func(id string) bool { return strings.HasPrefix(id, purge.RecordPrefix) }
	anyPurge := len(repeated) > 0 || slices.ContainsFunc(slices.Collect(maps.Keys(inBackup)), isPurge)
	if r.settings != nil {
		r.settings = state.WithRevoked(r.settings, r.removals.certificates...)
		if anyPurge && r.settings.GetEraseBefore() == 0 {
			r.settings.EraseBefore = r.meta.applied
		}
	}
	return r.writeSessions(changes)
}
