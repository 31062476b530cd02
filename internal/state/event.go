// SPDX-License-Identifier: Apache-2.0

package state

import (
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Event is one change of the replicated state. Every revision has exactly one
// event; an event without a record is a change that nobody watches (a writer
// was opened or forgotten).
type Event struct {
	// Revision of the change.
	Revision uint64
	// Index of the log entry that made it.
	Index uint64

	// Group after the change. Also set when only Transition changed. With Removed
	// it was deleted, with its history and its last rollout: it is as it was then, but
	// without a holder.
	Group *pb.Group
	// Transition that was written with the group.
	Transition *pb.Transition
	// Instance, Member, Model or Alias after the change, or as it was when
	// Removed is set.
	Instance *pb.Instance
	Member   *pb.Member
	Model    *pb.ModelVersion
	Alias    *pb.ModelAlias
	Removed  bool
	// Rollout after the change.
	Rollout *pb.Rollout
	// Session is set for changes of sessions.
	Session *pb.SessionEvent
	// Extends is the session's revision before an append or a touch, which leave every byte of its
	// stream at its offset. It is 0 for other changes.
	Extends uint64
}
