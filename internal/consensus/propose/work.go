// SPDX-License-Identifier: Apache-2.0

package propose

import (
	"context"
	"time"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// maxWork bounds the work in one log entry: the renewals of leases wait while it is applied,
	// some hundredths of a second. MaxInFlight entries of it still fit into the state machine when
	// that becomes congested, so that it does not stop.
	maxWork = 24 << 20
	// opWork is what an operation on a session takes, however small that is.
	opWork = 2 << 10
)

// workOf is about what the state machine has to do for a command, in bytes of sessions that it
// reads. The size of the command does not tell: thirty bytes are enough to append to a session of
// 64 KiB, which may have to be read from the file for that.
func workOf(cmd *pb.Command) int {
	return opWork*len(cmd.GetSessions().GetOps()) + rewritten(cmd)
}

// rewritten is about how many bytes of stored sessions a command reads and writes again.
func rewritten(cmd *pb.Command) int {
	work := 0
	for _, op := range cmd.GetSessions().GetOps() {
		switch o := op.GetOp().(type) {
		case *pb.SessionOp_Append:
			// It has no more bytes than were ever appended.
			work += int(min(o.Append.GetOffset(), hastate.DefaultSessionValueBytes))
		case *pb.SessionOp_Touch:
			work += hastate.DefaultSessionValueBytes
		}
	}
	return work
}

// congestedPause is how often Congested is asked until it is over.
const congestedPause = 5 * time.Millisecond

// pop claims the commands of the next entry. While the state machine is congested it waits for some
// of leases; nil when ctx ends.
func (b *Batcher) pop(ctx context.Context) []*item {
	const maxBytes = hastate.MaxEntryBytes - entryOverhead
	for b.cfg.Congested() {
		if leases := b.queue.popLeases(hastate.MaxEntryCommands, maxBytes); len(leases) > 0 {
			return leases
		}
		select {
		case <-ctx.Done():
			return nil
		case <-b.queue.leased:
		case <-time.After(congestedPause):
		}
	}
	return b.queue.pop(hastate.MaxEntryCommands, maxBytes)
}
