// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// publishSettings makes the settings visible to readers. mu is held, or m is new.
func (m *Machine) publishSettings() {
	if m.settings.Load() != m.state.Settings {
		m.settings.Store(m.state.Settings)
		m.settingsChanged.wake()
		m.changed.wake()
	}
}

// SettingsChanged returns a channel that is closed at the next change of FeatureLevel,
// AuthEnforced, RevokedCertificates, EraseBefore or LastRemoval. Get the channel before reading them.
// Only the last takes a lock.
func (m *Machine) SettingsChanged() <-chan struct{} { return m.settingsChanged.wait() }

// FeatureLevel returns the cluster's feature level. It never decreases.
func (m *Machine) FeatureLevel() uint32 { return state.FeatureLevel(m.settings.Load()) }

// AuthEnforced reports whether certificates without a role are refused.
func (m *Machine) AuthEnforced() bool { return m.settings.Load().GetAuthEnforced() }

// CertificateRevoked reports whether the certificate with this ID is revoked.
func (m *Machine) CertificateRevoked(id string) bool {
	_, found := state.FindRevoked(m.settings.Load(), id)
	return found
}

// RevokedCertificates returns the revocation list, sorted by ID.
func (m *Machine) RevokedCertificates() []*pb.RevokedCertificate {
	return slices.Clone(m.settings.Load().GetRevoked())
}

// EraseBefore returns the log index of the newest EraseDeleted command, or 0 if there was none.
func (m *Machine) EraseBefore() uint64 { return m.settings.Load().GetEraseBefore() }

// Limits of the audit trail.
const (
	// MaxAuditEntries is how many entries are kept; older ones are dropped.
	MaxAuditEntries = state.MaxAuditEntries
	// MaxAuditBatch is the most entries that one command may append.
	MaxAuditBatch = state.MaxAuditBatch
	// MaxAuditFieldBytes is the length to which each text of an entry is truncated.
	MaxAuditFieldBytes = state.MaxAuditFieldBytes
)

const defaultAuditPage, maxAuditPage = 100, 1000

// AuditQuery selects a page of the audit trail. A zero field does not filter.
type AuditQuery struct {
	// SinceUnixMs is inclusive.
	SinceUnixMs int64
	// UntilUnixMs is exclusive.
	UntilUnixMs int64
	// Who must equal the caller's name.
	Who string
	// Before selects entries with a lower number.
	Before uint64
	// Limit is the page size: 100 by default, at most 1,000.
	Limit int
}

func (q *AuditQuery) matches(e *pb.AuditEntry) bool {
	return (q.SinceUnixMs == 0 || e.GetUnixMs() >= q.SinceUnixMs) &&
		(q.UntilUnixMs == 0 || e.GetUnixMs() < q.UntilUnixMs) &&
		(q.Who == "" || e.GetWho() == q.Who)
}

// Audit returns a page of the audit trail, newest first. next is the Before of the following
// page, or 0 after the last page.
func (m *Machine) Audit(q AuditQuery) (entries []*pb.AuditEntry, next uint64) {
	if q.Limit <= 0 {
		q.Limit = defaultAuditPage
	}
	q.Limit = min(q.Limit, maxAuditPage)
	// A filter can scan the whole trail, so the lock is released between steps.
	from := q.Before - 1
	for from != 0 && len(entries) <= q.Limit { // 0 wraps to the highest number.
		step := m.auditFrom(from)
		if len(step) == 0 {
			break
		}
		from = step[len(step)-1].GetNumber() - 1
		entries = append(entries, slices.DeleteFunc(step, func(e *pb.AuditEntry) bool { return !q.matches(e) })...)
	}
	if len(entries) > q.Limit {
		return entries[:q.Limit], entries[q.Limit-1].GetNumber()
	}
	return entries, 0
}

// auditFrom returns a few entries, newest first, whose numbers are at most from.
func (m *Machine) auditFrom(from uint64) (entries []*pb.AuditEntry) {
	m.haltOn(m.read(func(v *view) (err error) {
		v.ascend(state.TableCluster, state.AuditKey(from), func(_ string, load func() (proto.Message, error)) bool {
			var rec proto.Message
			rec, err = load()
			stored, _ := rec.(*pb.ClusterRecord)
			if stored.GetAudit() == nil {
				return false
			}
			entries = append(entries, stored.GetAudit())
			return len(entries) < MaxAuditBatch
		})
		return err
	}))
	return entries
}
