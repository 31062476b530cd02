// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"fmt"
	"math"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// sessionOps does several operations of one group, all or none.
func (s *State) sessionOps(e Env, c *pb.SessionOps) *pb.Result {
	ops := c.GetOps()
	if len(ops) == 0 {
		return invalid("there is no operation")
	}
	if len(ops) > hastate.MaxBatchOps {
		return overLimit("operations of a batch", hastate.MaxBatchOps, uint64(len(ops)))
	}
	group := sessionOpGroup(ops[0])
	if bad := checkGroup(group); bad != nil {
		return bad
	}
	res := ok()
	res.Sessions = make([]*pb.SessionOpResult, 0, len(ops))
	for i, op := range ops {
		if sessionOpGroup(op) != group {
			return invalid("operation %d is of another group than the first", i)
		}
		r, bad := s.sessionOp(e, op)
		if bad != nil {
			return bad
		}
		res.Sessions = append(res.Sessions, r)
	}
	if bad := s.checkQuota(group); bad != nil {
		return bad
	}
	return res
}

func sessionOpGroup(op *pb.SessionOp) string {
	switch o := op.GetOp().(type) {
	case *pb.SessionOp_Put:
		return o.Put.GetSession().GetGroup()
	case *pb.SessionOp_Append:
		return o.Append.GetGroup()
	case *pb.SessionOp_Delete:
		return o.Delete.GetGroup()
	case *pb.SessionOp_Touch:
		return o.Touch.GetGroup()
	}
	return ""
}

func (s *State) sessionOp(e Env, op *pb.SessionOp) (*pb.SessionOpResult, *pb.Result) {
	switch o := op.GetOp().(type) {
	case *pb.SessionOp_Put:
		return s.putSession(e, o.Put)
	case *pb.SessionOp_Append:
		return s.appendSession(e, o.Append)
	case *pb.SessionOp_Delete:
		return s.deleteSession(e, o.Delete)
	case *pb.SessionOp_Touch:
		return s.touchSession(e, o.Touch)
	}
	panic(fmt.Sprintf("state: session operation %T passed DecodeEntry but is not applied", op.GetOp()))
}

// checkEpoch refuses a write under an epoch that is not the group's newest, or
// whose holder has released it. A revoked epoch still counts: its lease runs.
func (s *State) checkEpoch(group string, epoch uint64) *pb.Result {
	if epoch == 0 {
		return nil
	}
	g := s.group(group)
	switch {
	case g.GetEpoch() != epoch:
		return fenced(g, "the epoch is not the newest of the group")
	case g.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT:
		return fenced(g, "the epoch was released")
	}
	return nil
}

// valueLimit is the largest session value of a group.
func (s *State) valueLimit(group string) uint64 {
	if n := s.group(group).GetPolicy().GetSessionValueBytes(); n != 0 {
		return uint64(n)
	}
	return hastate.DefaultSessionValueBytes
}

// checkValue bounds the kept bytes of a session and their end offset.
func (s *State) checkValue(group string, base uint64, n int) *pb.Result {
	if limit := s.valueLimit(group); uint64(n) > limit {
		return overLimit(sessionValueLimitName, limit, uint64(n))
	}
	if base > math.MaxInt64-uint64(n) {
		return invalid("base offset %d is too large", base)
	}
	return nil
}

// checkRoom refuses one more session than a group may have.
func (s *State) checkRoom(group string) *pb.Result {
	n := s.Counts.Sessions[group]
	if n >= hastate.MaxSessionsPerGroup {
		return overLimit("sessions of the group", hastate.MaxSessionsPerGroup, uint64(n)+1)
	}
	if groups := len(s.Counts.Sessions); n == 0 && groups >= hastate.MaxGroups {
		return overLimit("groups with sessions", hastate.MaxGroups, uint64(groups)+1)
	}
	return nil
}

// SessionEnd is the offset behind the last byte of a session.
func SessionEnd(x *pb.Session) uint64 { return x.GetBaseOffset() + uint64(len(x.GetValue())) }

func (s *State) sessionConflict(group, id, why string) *pb.Result {
	cur := s.session(group, id)
	r := conflict(group+"/"+id, cur.GetRevision(), why)
	r.CurrentOffset = SessionEnd(cur)
	return r
}

func checkSession(x *pb.Session) *pb.Result {
	if x == nil {
		return invalid("session is missing")
	}
	return firstBad(
		checkName("session id", x.GetId(), hastate.MaxSessionIDBytes),
		checkText("owner", x.GetOwner(), hastate.MaxTextBytes),
		checkText("model digest", x.GetModelDigest(), hastate.MaxTextBytes),
		checkText("adapter", x.GetAdapter(), hastate.MaxTextBytes),
		checkMap("pointers", x.GetPointers(), hastate.MaxURIBytes),
		checkLabels(x.GetLabels()))
}

func checkLabels(labels map[string]string) *pb.Result {
	return checkMap("labels", labels, hastate.MaxTextBytes)
}

func (s *State) putSession(e Env, c *pb.PutRequest) (*pb.SessionOpResult, *pb.Result) {
	x := c.GetSession()
	if bad := checkSession(x); bad != nil {
		return nil, bad
	}
	if c.GetIfAbsent() && c.GetIfRevision() != 0 {
		return nil, invalid("if_absent and if_revision exclude each other")
	}
	bad := firstBad(
		s.checkValue(x.GetGroup(), x.GetBaseOffset(), len(x.GetValue())),
		s.checkEpoch(x.GetGroup(), x.GetEpoch()),
	)
	if bad != nil {
		return nil, bad
	}
	cur, exists := s.head(x.GetGroup(), x.GetId())
	switch {
	case c.GetIfAbsent() && exists:
		return nil, s.sessionConflict(x.GetGroup(), x.GetId(), "there is a session already")
	case c.GetIfRevision() != 0 && cur.revision != c.GetIfRevision():
		return nil, s.sessionConflict(x.GetGroup(), x.GetId(), "the session has another revision")
	}
	if !exists {
		if bad := s.checkRoom(x.GetGroup()); bad != nil {
			return nil, bad
		}
	}
	s.storeSession(e, x, cur, 0)
	return &pb.SessionOpResult{Revision: x.GetRevision(), EndOffset: SessionEnd(x)}, nil
}

// storeSession writes next, which nobody else refers to, in place of cur, which is the zero
// stamp if there was none. extends is as in Event.
func (s *State) storeSession(e Env, next *pb.Session, cur stamp, extends uint64) {
	next.Revision = s.next()
	next.CreateRevision = next.Revision
	if cur.created != 0 {
		next.CreateRevision = cur.created
	}
	next.WrittenAgeMs = 0 // Not what a writer has sent.
	if next.GetTtlMs() != 0 {
		next.WrittenAgeMs = s.Age
	}
	s.put(TableSessions, s.sessionKey(next.GetGroup(), next.GetId()), next)
	s.change(e, Event{Session: &pb.SessionEvent{Revision: next.GetRevision(), Session: next}, Extends: extends})
}

// Remake copies a session but for its value.
func Remake(x *pb.Session, value []byte) *pb.Session {
	return &pb.Session{
		Group: x.GetGroup(), Id: x.GetId(), Owner: x.GetOwner(), Value: value, BaseOffset: x.GetBaseOffset(),
		ModelDigest: x.GetModelDigest(), Adapter: x.GetAdapter(), Pointers: x.GetPointers(), Labels: x.GetLabels(),
		Epoch: x.GetEpoch(), TtlMs: x.GetTtlMs(), Revision: x.GetRevision(), CreateRevision: x.GetCreateRevision(),
	}
}

// inPlace reports whether data is in the kept stream at offset already.
func inPlace(cur *pb.Session, offset uint64, data []byte) bool {
	base := cur.GetBaseOffset()
	if cur == nil || offset < base || offset+uint64(len(data)) > SessionEnd(cur) {
		return false
	}
	at := offset - base
	return bytes.Equal(cur.GetValue()[at:at+uint64(len(data))], data)
}

func checkAppend(c *pb.AppendRequest) *pb.Result {
	bad := firstBad(
		checkName("session id", c.GetId(), hastate.MaxSessionIDBytes),
		checkText("owner", c.GetOwner(), hastate.MaxTextBytes),
		checkLabels(c.GetLabels()))
	if bad != nil {
		return bad
	}
	if len(c.GetData()) > hastate.MaxSessionValueBytes {
		return overLimit(sessionValueLimitName, hastate.MaxSessionValueBytes, uint64(len(c.GetData())))
	}
	if c.GetOffset() > math.MaxInt64-hastate.MaxSessionValueBytes {
		return invalid("offset %d is too large", c.GetOffset())
	}
	if end := c.GetOffset() + uint64(len(c.GetData())); c.GetTrimBefore() > end {
		return invalid("trim_before %d is behind the end of the stream, %d", c.GetTrimBefore(), end)
	}
	return nil
}

func (s *State) appendSession(e Env, c *pb.AppendRequest) (*pb.SessionOpResult, *pb.Result) {
	if bad := firstBad(checkAppend(c), s.checkEpoch(c.GetGroup(), c.GetEpoch())); bad != nil {
		return nil, bad
	}
	cur := s.session(c.GetGroup(), c.GetId())
	end := SessionEnd(cur)
	labels, relabeled := withLabels(cur.GetLabels(), c.GetLabels())
	changesNothing := cur != nil && len(c.GetData()) == 0 && c.GetTrimBefore() <= cur.GetBaseOffset() && !relabeled
	if c.GetOffset() != end || changesNothing {
		if !inPlace(cur, c.GetOffset(), c.GetData()) {
			return nil, s.sessionConflict(c.GetGroup(), c.GetId(), "the offset is not the end of the stream")
		}
		return &pb.SessionOpResult{Revision: cur.GetRevision(), EndOffset: end}, nil
	}
	base := cur.GetBaseOffset()
	trim := max(base, c.GetTrimBefore())
	kept := int(end + uint64(len(c.GetData())) - trim)
	if bad := s.checkValue(c.GetGroup(), trim, kept); bad != nil {
		return nil, bad
	}
	if relabeled {
		if bad := checkLabels(labels); bad != nil {
			return nil, bad
		}
	}
	if cur == nil {
		if bad := s.checkRoom(c.GetGroup()); bad != nil {
			return nil, bad
		}
	}
	next := s.appended(c, cur, trim, kept)
	next.Labels = labels
	s.storeSession(e, next, stampOf(cur), cur.GetRevision())
	return &pb.SessionOpResult{Revision: next.GetRevision(), EndOffset: SessionEnd(next)}, nil
}

// withLabels returns labels with more set in them, and whether that is a change. It changes neither.
func withLabels(labels, more map[string]string) (all map[string]string, changed bool) {
	if HasLabels(labels, more) {
		return labels, false
	}
	all = make(map[string]string, len(labels)+len(more))
	for _, source := range []map[string]string{labels, more} {
		for name, value := range source {
			all[name] = value //nolint:modernize // package maps would let a random order in
		}
	}
	return all, true
}

// HasLabels reports whether labels include all wanted ones.
func HasLabels(labels, wanted map[string]string) bool {
	for name, value := range wanted {
		if has, found := labels[name]; !found || has != value {
			return false
		}
	}
	return true
}

// appended is the session after the append, with the kept bytes from trim on.
func (s *State) appended(c *pb.AppendRequest, cur *pb.Session, trim uint64, kept int) *pb.Session {
	value := cur.GetValue()
	data := c.GetData()
	head := int(min(trim-cur.GetBaseOffset(), uint64(len(value))))
	value = value[head:]
	data = data[len(data)-(kept-len(value)):]
	if head > len(data) {
		value = bytes.Clone(value) // It shrinks: what is gone must not be kept in memory.
	}
	// The bytes of cur stay as they are, and next goes on behind them if there is room. Nothing
	// else does: only the newest value of a session is appended to, and what a refused command has
	// left there nobody refers to.
	value = append(value, data...)
	next := &pb.Session{Group: c.GetGroup(), Id: c.GetId(), TtlMs: c.GetTtlMs()}
	if cur != nil {
		next = Remake(cur, nil)
	}
	next.Value = value
	next.BaseOffset = trim
	if c.GetOwner() != "" {
		next.Owner = c.GetOwner()
	}
	next.Epoch = c.GetEpoch()
	return next
}

func (s *State) deleteSession(e Env, c *pb.DeleteRequest) (*pb.SessionOpResult, *pb.Result) {
	bad := firstBad(
		checkName("session id", c.GetId(), hastate.MaxSessionIDBytes),
		s.checkEpoch(c.GetGroup(), c.GetEpoch()),
	)
	if bad != nil {
		return nil, bad
	}
	cur, exists := s.head(c.GetGroup(), c.GetId())
	if !exists {
		return &pb.SessionOpResult{}, nil
	}
	if c.GetIfRevision() != 0 && cur.revision != c.GetIfRevision() {
		return nil, s.sessionConflict(c.GetGroup(), c.GetId(), "the session has another revision")
	}
	s.removeSession(e, c.GetGroup(), c.GetId(), false)
	return &pb.SessionOpResult{Deleted: true}, nil
}

func (s *State) removeSession(e Env, group, id string, expired bool) {
	s.del(TableSessions, s.sessionKey(group, id))
	s.change(e, Event{Session: &pb.SessionEvent{
		Revision: s.next(), Session: &pb.Session{Group: group, Id: id}, Deleted: true, Expired: expired,
	}})
}

func (s *State) touchSession(e Env, c *pb.TouchRequest) (*pb.SessionOpResult, *pb.Result) {
	bad := firstBad(
		checkName("session id", c.GetId(), hastate.MaxSessionIDBytes),
		s.checkEpoch(c.GetGroup(), c.GetEpoch()),
	)
	if bad != nil {
		return nil, bad
	}
	cur := s.session(c.GetGroup(), c.GetId())
	if cur == nil {
		return nil, notFound("session %q of group %q", c.GetId(), c.GetGroup())
	}
	next := Remake(cur, cur.GetValue())
	if c.GetTtlMs() != 0 {
		next.TtlMs = c.GetTtlMs()
	}
	s.storeSession(e, next, stampOf(cur), cur.GetRevision())
	return &pb.SessionOpResult{Revision: next.GetRevision(), EndOffset: SessionEnd(next)}, nil
}

// expire removes what was idle, if it has not changed since.
func (s *State) expire(e Env, c *pb.Expire) *pb.Result {
	if n := max(len(c.GetSessions()), len(c.GetClients())); n > MaxExpire {
		return overLimit("items of an expiry", MaxExpire, uint64(n))
	}
	for _, it := range c.GetSessions() {
		if cur, exists := s.head(it.GetGroup(), it.GetId()); exists && cur.revision == it.GetIfRevision() {
			s.removeSession(e, it.GetGroup(), it.GetId(), true)
		}
	}
	for _, it := range c.GetClients() {
		if w := s.Clients[it.GetClient()]; w != nil && w.HighestSeq == it.GetIfSeq() {
			s.forget(e, w)
		}
	}
	return ok()
}
