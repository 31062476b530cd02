// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"hash/maphash"
	"sync"

	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/storage/purge"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// residueBits is the size of the label filter, 1 MiB. With a million different labels, it takes one
// absent label in nine for present.
const residueBits = 1 << 23

// Residue tells whether the cluster's files may still have bytes of deleted sessions with certain
// labels. It errs only toward yes. It is in memory, and is no part of the replicated state.
//
// A deletion does not read its session, so Residue keeps the labels of all sessions that were written.
type Residue struct {
	seed maphash.Seed

	// mu guards the fields below.
	mu sync.Mutex
	// lastDeletion is the lowest log index at which an erasure covers all deletions so far.
	lastDeletion uint64
	// labels has a bit for the hash of each label that was seen. It is nil before the first.
	labels []byte
	// complete is set once labels has those of every session that is stored or not yet erased.
	complete bool
}

// newResidue returns the Residue of a state that was opened or restored: its past is not known.
func newResidue(applied uint64) *Residue {
	return &Residue{seed: maphash.MakeSeed(), lastDeletion: applied, complete: applied == 0}
}

// Residue returns that of the current state. A restore replaces it.
func (m *Machine) Residue() *Residue {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.residue
}

// note takes the events of the entry that follows the applied one.
func (r *Residue) note(events []state.Event, applied uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range events {
		if events[i].Session.GetDeleted() {
			r.lastDeletion = applied + 1
		}
		r.addLabels(events[i].Session.GetSession())
	}
}

// Scanned takes the labels of stored sessions.
func (r *Residue) Scanned(sessions []*pb.Session) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, session := range sessions {
		r.addLabels(session)
	}
}

// Complete declares that Scanned was given all sessions, and that an erasure covers the deletions
// before the end of that scan.
func (r *Residue) Complete() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.complete = true
}

// MayHave reports whether a session with all these labels may have been deleted after the erasure
// at a log index.
func (r *Residue) MayHave(labels []purge.Label, erasure uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if erasure >= r.lastDeletion {
		return false
	}
	if !r.complete {
		return true
	}
	for _, label := range labels {
		at, bit := r.place(label)
		if r.labels == nil || r.labels[at]&bit == 0 {
			return false
		}
	}
	return true
}

// addLabels is called with mu held.
func (r *Residue) addLabels(session *pb.Session) {
	for key, value := range session.GetLabels() {
		if r.labels == nil {
			r.labels = make([]byte, residueBits/8)
		}
		at, bit := r.place(purge.Label{Key: key, Value: value})
		r.labels[at] |= bit
	}
}

func (r *Residue) place(label purge.Label) (at uint64, bit byte) {
	n := maphash.Comparable(r.seed, label) % residueBits
	return n / 8, 1 << (n % 8)
}
