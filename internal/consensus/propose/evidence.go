// SPDX-License-Identifier: Apache-2.0

package propose

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// evidenceField returns the group and the evidence field of a command that ends a lease, or nil.
func evidenceField(cmd *pb.Command) (string, **pb.LossEvidence) {
	switch {
	case cmd.GetGrant() != nil:
		return cmd.GetGrant().GetGroup(), &cmd.GetGrant().Evidence
	case cmd.GetRelease() != nil:
		return cmd.GetRelease().GetGroup(), &cmd.GetRelease().Evidence
	case cmd.GetHandover() != nil:
		return cmd.GetHandover().GetGroup(), &cmd.GetHandover().Evidence
	case cmd.GetReportExpiry() != nil:
		return cmd.GetReportExpiry().GetGroup(), &cmd.GetReportExpiry().Evidence
	}
	return "", nil
}

// delayed adds the time since a release was proposed to a copy of it, because its outage is dated
// back from the time of the log entry. It returns other commands as they are.
func delayed(cmd *pb.Command, proposed time.Time) *pb.Command {
	if cmd.GetRelease() != nil {
		cmd = proto.CloneOf(cmd)
		cmd.GetRelease().DetectMs += uint64(time.Since(proposed).Milliseconds())
	}
	return cmd
}

// addEvidence encodes the commands that end a lease again with their evidence, if the entry has
// room.
func (b *Batcher) addEvidence(items []*item) {
	room := hastate.MaxEntryBytes - entryOverhead
	for _, it := range items {
		room -= it.size
	}
	for _, it := range items {
		if it.lossProposed.IsZero() || b.cfg.Evidence == nil {
			continue
		}
		cmd := &pb.Command{} // it.cmd belongs to the proposer, which may have given up
		if proto.Unmarshal(*it.data, cmd) != nil {
			continue
		}
		group, field := evidenceField(cmd)
		*field = b.cfg.Evidence(group)
		grown, err := newItem(delayed(cmd, it.lossProposed), it.deadline, nil)
		if err == nil && grown.size-it.size <= room {
			room -= grown.size - it.size
			it.data = grown.data
		}
	}
}

// LastSlowCommit returns the last time at which an entry had been in flight for longer than
// SlowCommit, or the zero time.
func (b *Batcher) LastSlowCommit() time.Time {
	b.mu.Lock()
	defer b.mu.Unlock()
	for fl := range b.flights {
		if time.Since(fl.begun) > b.cfg.SlowCommit {
			return time.Now()
		}
	}
	return b.slowCommit
}
