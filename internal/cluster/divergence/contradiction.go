// SPDX-License-Identifier: Apache-2.0

package divergence

import (
	"fmt"
	"hash/crc32"

	"github.com/hashicorp/raft"
)

// checksum identifies an entry by its content and by when its leader appended it. It is 0 for an
// entry that no leader appended, such as the placeholder for a snapshot.
func checksum(entry *raft.Log) uint64 {
	if entry.AppendedAt.IsZero() {
		return 0
	}
	return uint64(
		entry.AppendedAt.UnixMilli(),
	)<<32 | uint64(
		crc32.ChecksumIEEE(entry.Data),
	) //nolint:gosec // cut on purpose
}

// Checksum implements transport.Guard.
func (g *Guard) Checksum(index, term uint64) uint64 {
	var entry raft.Log
	if g.Dir.Log.GetLog(index, &entry) != nil || entry.Term != term {
		return 0
	}
	return checksum(&entry)
}

// contradiction says how an entry of a leader's log contradicts this node's, or is empty. sum
// returns the entry's checksum, or 0 if that is unknown.
func (g *Guard) contradiction(index, term uint64, sum func() uint64) string {
	applied, appliedTerm := g.Dir.State.Applied()

	// Terms never fall along a log. This rule needs no entry that compaction may have removed.
	// It spares a state that is just a snapshot: that may be a restore whose leader was lost
	// before it committed, and the next leader's snapshot replaces it.
	termsFall := index <= applied && term > appliedTerm || index >= applied && term < appliedTerm
	if termsFall && applied > g.Dir.Snapshots.Covers() {
		return fmt.Sprintf("has entry %d of term %d, but this node has applied entry %d of term %d",
			index, term, applied, appliedTerm)
	}

	// The other rules are for a term with two leaders, which a voter that has forgotten its vote
	// can cause.
	var own raft.Log
	if index > g.Raft.LastIndex() || g.Dir.Log.GetLog(index, &own) != nil {
		return ""
	}
	// Below the end of a received state, the log may have entries that were never committed.
	if own.Term != term && index <= applied && index > g.Dir.Snapshots.Covers() {
		return fmt.Sprintf("has entry %d of term %d, but this node has applied one of term %d", index, term, own.Term)
	}
	if own.Term == term && differs(&own, sum()) {
		return fmt.Sprintf("has a different entry %d of term %d", index, term)
	}
	return ""
}

// differs reports whether an entry is known not to have a checksum.
func differs(entry *raft.Log, sum uint64) bool {
	if sum == 0 {
		return false
	}
	own := checksum(entry)
	return own != 0 && own != sum
}
