// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Guard keeps requests from Raft that contradict what this node has applied.
type Guard interface {
	// Checksum identifies the content of an entry of this node's log. It is 0 if that is unknown.
	Checksum(index, term uint64) uint64
	// CheckAppend is called for appends and heartbeats. prevChecksum is the leader's Checksum of the
	// previous entry, or 0.
	CheckAppend(from raft.ServerID, r *raft.AppendEntriesRequest, prevChecksum uint64) error
	CheckSnapshot(from raft.ServerID, r *raft.InstallSnapshotRequest) error
	// CheckCandidate is called for votes and pre-votes.
	CheckCandidate(from raft.ServerID) error
	// Accepted is told of each append that Raft has accepted.
	Accepted(r *raft.AppendEntriesRequest)
}

// unguarded is the Guard that lets everything pass.
type unguarded struct{}

func (unguarded) Checksum(_, _ uint64) uint64                                         { return 0 }
func (unguarded) CheckAppend(raft.ServerID, *raft.AppendEntriesRequest, uint64) error { return nil }
func (unguarded) CheckSnapshot(raft.ServerID, *raft.InstallSnapshotRequest) error     { return nil }
func (unguarded) CheckCandidate(raft.ServerID) error                                  { return nil }
func (unguarded) Accepted(*raft.AppendEntriesRequest)                                 {}

// unavailable makes the sender of a request treat this node as unreachable.
func unavailable(err error) error { return status.Error(codes.Unavailable, err.Error()) }
