// SPDX-License-Identifier: Apache-2.0

package wire

import (
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// library encodes what is unusual. Equal messages give equal bytes: the hash of the state is made
// of them.
var library = proto.MarshalOptions{Deterministic: true}

// known reports whether a message itself has no unknown field.
func known(m proto.Message) bool { return len(unknown(m)) == 0 }

func unknown(m proto.Message) []byte { return m.ProtoReflect().GetUnknown() }

// AppendSession appends the length of a session as a varint, and then the session, whose size it
// returns. It fails for a text that is not UTF-8.
func AppendSession(b []byte, x *pb.Session) (_ []byte, size int, err error) {
	if !usualSession(x) {
		size = library.Size(x)
		b, err = library.MarshalAppend(protowire.AppendVarint(b, uint64(size)), x)
		return b, size, err
	}
	size = sizeSession(x)
	return appendSession(protowire.AppendVarint(b, uint64(size)), x), size, nil
}

// AppendSessionFields is AppendSession without the length.
func AppendSessionFields(b []byte, x *pb.Session) ([]byte, error) {
	if !usualSession(x) {
		return library.MarshalAppend(b, x)
	}
	return appendSession(b, x), nil
}

func usualSession(x *pb.Session) bool {
	return x != nil &&
		len(x.Pointers) == 0 &&
		len(x.Labels) == 0 &&
		known(x) &&
		utf8.ValidString(x.Group) &&
		utf8.ValidString(x.Id) &&
		utf8.ValidString(x.Owner) &&
		utf8.ValidString(x.ModelDigest) &&
		utf8.ValidString(x.Adapter)
}

// SessionSize is the encoded size of a session that has no unknown fields.
func SessionSize(x *pb.Session) int {
	return sizeSession(x) + sizeMap(x.Pointers) + sizeMap(x.Labels)
}

func sizeMap(m map[string]string) (size int) {
	for key, value := range m {
		size += sizeNested(sizeNested(len(key)) + sizeNested(len(value)))
	}
	return size
}

func sizeSession(x *pb.Session) int {
	return sizeBytes(x.Group) + sizeBytes(x.Id) + sizeBytes(x.Owner) + sizeBytes(x.Value) + sizeNumber(x.BaseOffset) +
		sizeBytes(x.ModelDigest) + sizeBytes(x.Adapter) + sizeNumber(x.Epoch) + sizeNumber(x.TtlMs) +
		sizeNumber(x.Revision) + sizeNumber(x.CreateRevision) + sizeNumber(x.WrittenAgeMs)
}

func appendSession(b []byte, x *pb.Session) []byte {
	b = appendBytes(b, sessionGroup, x.Group)
	b = appendBytes(b, sessionID, x.Id)
	b = appendBytes(b, sessionOwner, x.Owner)
	b = appendBytes(b, sessionValue, x.Value)
	b = appendNumber(b, sessionBaseOffset, x.BaseOffset)
	b = appendBytes(b, sessionModelDigest, x.ModelDigest)
	b = appendBytes(b, sessionAdapter, x.Adapter)
	b = appendNumber(b, sessionEpoch, x.Epoch)
	b = appendNumber(b, sessionTTL, x.TtlMs)
	b = appendNumber(b, sessionRevision, x.Revision)
	b = appendNumber(b, sessionCreateRevision, x.CreateRevision)
	return appendNumber(b, sessionWrittenAge, x.WrittenAgeMs)
}

// AppendCommand appends a command. It fails for a text that is not UTF-8.
func AppendCommand(b []byte, c *pb.Command) ([]byte, error) {
	if !usualCommand(c) {
		return library.MarshalAppend(b, c)
	}
	if id := c.Request; id != nil {
		b = beginNested(b, commandRequest, sizeNumber(id.Client)+sizeNumber(id.Seq)+sizeNumber(id.AckedBelow))
		b = appendNumber(b, requestClient, id.Client)
		b = appendNumber(b, requestSeq, id.Seq)
		b = appendNumber(b, requestAckedBelow, id.AckedBelow)
	}
	put := c.GetSessions().Ops[0].GetPut()
	ifAbsent := protowire.EncodeBool(put.IfAbsent)
	sessionSize := sizeSession(put.Session)
	putSize := sizeNested(sessionSize) + sizeNumber(put.IfRevision) + sizeNumber(ifAbsent)
	b = beginNested(b, commandSessions, sizeNested(sizeNested(putSize)))
	b = beginNested(b, sessionsOps, sizeNested(putSize))
	b = beginNested(b, opPut, putSize)
	b = appendSession(beginNested(b, putSession, sessionSize), put.Session)
	b = appendNumber(b, putIfRevision, put.IfRevision)
	return appendNumber(b, putIfAbsent, ifAbsent), nil
}

// usualCommand is one put.
func usualCommand(c *pb.Command) bool {
	ops := c.GetSessions().GetOps()
	if len(ops) != 1 {
		return false
	}
	put := ops[0].GetPut()
	return usualSession(put.GetSession()) && put.Request == nil && put.Epoch == 0 &&
		known(c) && (c.Request == nil || known(c.Request)) && known(c.GetSessions()) && known(ops[0]) && known(put)
}

// MarshalResult encodes the result of a command. It fails for a text that is not UTF-8.
func MarshalResult(r *pb.Result) ([]byte, error) {
	if !usualResult(r) {
		return library.Marshal(r)
	}
	code := uint64(r.Code)
	opSize := sizeOpResult(r.Sessions[0])
	b := make([]byte, 0, sizeNumber(code)+sizeNumber(r.Revision)+sizeNested(opSize)+sizeNumber(r.Index))
	b = appendNumber(b, resultCode, code)
	b = appendNumber(b, resultRevision, r.Revision)
	b = appendOpResult(beginNested(b, resultSessions, opSize), r.Sessions[0])
	return appendNumber(b, resultIndex, r.Index), nil
}

// sizeOpResult and appendOpResult leave out unknown fields.
func sizeOpResult(r *pb.SessionOpResult) int {
	return sizeNumber(r.GetRevision()) + sizeNumber(r.GetEndOffset()) + sizeNumber(protowire.EncodeBool(r.GetDeleted()))
}

func appendOpResult(b []byte, r *pb.SessionOpResult) []byte {
	b = appendNumber(b, opResultRevision, r.GetRevision())
	b = appendNumber(b, opResultEndOffset, r.GetEndOffset())
	return appendNumber(b, opResultDeleted, protowire.EncodeBool(r.GetDeleted()))
}

// usualResult is that of one operation that was done.
func usualResult(r *pb.Result) bool {
	return len(r.GetSessions()) == 1 && r.Sessions[0] != nil && !r.Kept && known(r) && known(r.Sessions[0]) &&
		len(r.Message)+len(r.Holder)+len(r.ConflictKey)+len(r.Limit)+len(r.Refused) == 0 &&
		r.Client|r.Epoch|r.CurrentRevision|r.CurrentOffset|r.LimitMaximum|r.LimitActual == 0
}
