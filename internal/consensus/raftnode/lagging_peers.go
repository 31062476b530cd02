// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"github.com/hashicorp/raft"
)

// Limits of an append that fill has extended.
const (
	fillEntries = 2048
	fillBytes   = 1 << 20
)

// fill extends a full append with further committed entries. Raft's limit is a count that allows
// for the largest entries. With small ones, a peer 100 ms away would catch up at 640 entries a
// second, fall behind a busy leader, and need one snapshot after another. Raft continues after the
// last entry of the request as it is when the transport returns.
func fill(logs raft.LogStore, r *raft.AppendEntriesRequest) {
	if len(r.Entries) < maxAppendEntries {
		return
	}
	size := 0
	for _, e := range r.Entries {
		size += len(e.Data)
	}
	// Committed entries do not change, even if this node has lost leadership since Raft made r.
	for next := r.Entries[len(r.Entries)-1].Index + 1; next <= r.LeaderCommitIndex &&
		size < fillBytes &&
		len(r.Entries) < fillEntries; next++ {
		e := new(raft.Log)
		if logs.GetLog(next, e) != nil || e.Term > r.Term {
			return
		}
		r.Entries = append(r.Entries, e)
		size += len(e.Data)
	}
}

// filledPipeline applies fill to the appends of a pipeline.
type filledPipeline struct {
	raft.AppendPipeline
	logs raft.LogStore
}

// AppendEntries implements raft.AppendPipeline.
func (p filledPipeline) AppendEntries(
	r *raft.AppendEntriesRequest,
	answer *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	fill(p.logs, r)
	return p.AppendPipeline.AppendEntries(r, answer)
}

// AppendEntriesPipeline implements raft.Transport.
func (o opening) AppendEntriesPipeline(id raft.ServerID, at raft.ServerAddress) (raft.AppendPipeline, error) {
	p, err := o.Transport.AppendEntriesPipeline(id, at)
	if err != nil {
		return nil, err
	}
	return filledPipeline{p, o.logs}, nil
}

// DeleteRange skips Raft's compaction by count while a peer receives a snapshot: it needs the
// entries that follow, or it would need the next snapshot. Compact still bounds the log in bytes.
// Raft's other deletions reach the end of the log.
func (l entryLog) DeleteRange(first, last uint64) error {
	if end, err := l.LastIndex(); err == nil && last < end && l.sendsSnapshot() {
		return nil
	}
	return l.Store.DeleteRange(first, last)
}

// sendsSnapshot reports whether this node leads and a peer is catching up from a snapshot.
func (n *Node) sendsSnapshot() bool { return n.Transport.CatchingUp() && n.Raft.State() == raft.Leader }
