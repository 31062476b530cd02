// SPDX-License-Identifier: Apache-2.0

// Package feature defines the feature levels. A cluster's level is replicated, only rises, and
// limits what may be written to the Raft log and the disk. A node supports every level up to
// Highest.
package feature

import (
	"fmt"

	"github.com/hastate/hastate"
)

const (
	// Level1 is never written: a cluster without a level record has it.
	Level1 uint32 = 1
	// Level2 adds the level record, the roles policy, the audit trail and erasure.
	Level2 uint32 = 2
	// Level3 adds the ancestry of backups and failsafe lease renewals.
	Level3 uint32 = 3
	// Level4 adds codes to the records of instances.
	Level4 uint32 = 4
	// Level5 adds labels to appends, and a quota of bytes to groups.
	Level5 uint32 = 5
	// Highest is the highest level that this binary supports.
	Highest = Level5
)

// Of returns the level that a field of a message or record stands for. An absent one means Level1.
func Of(field uint32) uint32 { return max(field, Level1) }

// Require returns an ErrPrecondition if a cluster at the given level cannot use what needs a
// higher one. what is the subject of the message, such as "purging sessions".
func Require(cluster, needed uint32, what string) error {
	if Of(cluster) >= needed {
		return nil
	}
	return fmt.Errorf("%w: %s requires feature level %d, but the cluster is at level %d: "+
		"upgrade all nodes, then run 'hactl cluster upgrade'",
		hastate.ErrPrecondition, what, needed, Of(cluster))
}

// CheckSupported returns an ErrPrecondition if this binary is too old for a level that it found
// in what, such as "the archive".
func CheckSupported(level uint32, what string) error {
	if level <= Highest {
		return nil
	}
	return fmt.Errorf("%w: %s has feature level %d, but this binary supports only up to level %d: use a newer release",
		hastate.ErrPrecondition, what, level, Highest)
}
