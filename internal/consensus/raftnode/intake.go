// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// intakeTimeout bounds the wait for a measurement of the disk.
const intakeTimeout = 500 * time.Millisecond

// roomForAppend refuses the sessions that would fill this node's disk. On a full disk it could not
// even take the deletes that follow them. The leader offers it snapshots instead, until one fits.
//
// A voter refuses only what was committed without it.
func (n *Node) roomForAppend(ctx context.Context, r *raft.AppendEntriesRequest) error {
	space, found := n.cfg.Dir.Space.Latest()
	if !found || len(r.Entries) == 0 {
		return nil
	}
	var size int64
	for _, entry := range r.Entries {
		size += int64(len(entry.Data))
	}
	if n.unmeasured.Add(size) < space.Budget() {
		return nil
	}
	if r.Entries[0].Index > r.LeaderCommitIndex && !n.isReplica() {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, intakeTimeout)
	defer cancel()
	if fresh, err := n.cfg.Dir.Space.Measure(ctx); err == nil {
		space = fresh
		n.unmeasured.Store(size)
	}
	incoming := n.logs.Bytes() + size // none of the log may have been applied yet
	if !wouldFill(space, incoming) || !slices.ContainsFunc(r.Entries, writesSessions) {
		return nil
	}
	return &hastate.LimitError{
		Limit:   hastate.LimitStoreBytes,
		Maximum: uint64(space.State),            //nolint:gosec // not negative
		Actual:  uint64(space.State + incoming), //nolint:gosec // not negative
	}
}

// wouldFill reports whether more sessions would leave a disk no room for a much smaller snapshot.
// It is false if another program has filled the disk, because deleting sessions would not help.
func wouldFill(space datadir.Space, incoming int64) bool {
	after := space.WithState(space.State + incoming)
	smaller := after.State / 4
	return space.Level() != datadir.Exhausted && smaller > space.Margin && after.Free < space.Margin+smaller
}

func (n *Node) isReplica() bool {
	configuration, _ := n.machine.Configuration()
	return slices.ContainsFunc(configuration.Servers, func(server raft.Server) bool {
		return string(server.ID) == n.cfg.NodeID && server.Suffrage != raft.Voter
	})
}

// writesSessions reports whether a log entry has a put or an append.
func writesSessions(l *raft.Log) bool {
	var entry pb.Entry
	if l.Type != raft.LogCommand || proto.Unmarshal(l.Data, &entry) != nil {
		return false
	}
	writes := func(op *pb.SessionOp) bool { return op.GetPut() != nil || op.GetAppend() != nil }
	return slices.ContainsFunc(entry.GetCommands(), func(cmd *pb.Command) bool {
		return slices.ContainsFunc(cmd.GetSessions().GetOps(), writes)
	})
}
