// SPDX-License-Identifier: Apache-2.0

package state

import (
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// SessionBytes is the stored size of a session, 0 for nil. Quotas count it, so it must never
// change. It equals the size of the session's record in the state file, which is how a node that
// starts knows it without reading the session.
func SessionBytes(x *pb.Session) int {
	if x == nil {
		return 0
	}
	key := len(x.GetGroup()) + 1 + len(x.GetId())
	return protowire.SizeBytes(key) + protowire.SizeBytes(proto.Size(x)) + checksumBytes
}

// contentBytes is SessionBytes without the numbers, such as the revision, which grow by themselves.
func contentBytes(x *pb.Session) int {
	if x == nil {
		return 0
	}
	return SessionBytes(&pb.Session{
		Group: x.GetGroup(), Id: x.GetId(), Owner: x.GetOwner(), Value: x.GetValue(), ModelDigest: x.GetModelDigest(),
		Adapter: x.GetAdapter(), Pointers: x.GetPointers(), Labels: x.GetLabels(),
	})
}

// changedSession returns the session that a slot will write, nil if it deletes one. changed is
// false for any other slot.
func (sl *slot) changedSession() (x *pb.Session, changed bool) {
	x, _ = sl.after.(*pb.Session)
	return x, sl.t == TableSessions && sl.dirty
}

// growth is how many bytes a slot adds to its group.
func (s *State) growth(sl *slot) int64 {
	x, changed := sl.changedSession()
	if !changed {
		return 0
	}
	bytes := SessionBytes(x)
	if sl.existed {
		bytes -= s.kv.SessionBytes(sl.ref)
	}
	return int64(bytes)
}

// checkQuota refuses the staged changes of a group's sessions if they grow it past its quota.
func (s *State) checkQuota(group string) *pb.Result {
	var growth int64
	for i := range s.slots {
		growth += s.growth(&s.slots[i])
	}
	if growth <= 0 {
		return nil
	}
	quota := s.group(group).GetPolicy().GetSessionQuotaBytes()
	if quota == 0 {
		return nil
	}
	total := uint64(s.Counts.Bytes[group] + growth) //nolint:gosec // neither is negative
	if total <= quota || !s.addsContent() {
		return nil
	}
	return overLimit(hastate.LimitGroupBytes, quota, total)
}

// addsContent reports whether the staged changes add more content than they remove. It reads the
// sessions that they replace.
func (s *State) addsContent() bool {
	added := 0
	for i := range s.slots {
		sl := &s.slots[i]
		x, changed := sl.changedSession()
		if !changed {
			continue
		}
		added += contentBytes(x)
		if sl.existed {
			added -= contentBytes(s.kv.ReadSession(sl.ref))
		}
	}
	return added > 0
}
