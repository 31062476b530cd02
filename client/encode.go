// SPDX-License-Identifier: Apache-2.0

package client

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The field numbers that encode needs.
const (
	itemOps      protowire.Number = 3 // of pb.PipelineItem
	putSession   protowire.Number = 2 // of pb.PutRequest
	sessionGroup protowire.Number = 1 // of pb.Session
	otherGroup   protowire.Number = 2 // of the requests of all other operations
)

// encode checks operations and returns them as they stand in a pb.PipelineItem, with the
// group filled in. The caller may change its own before they are sent, and again if need be.
func (s *Sessions) encode(ops []*pb.SessionOp) ([]byte, error) {
	if len(ops) == 0 {
		return nil, fmt.Errorf("%w: no operation", hastate.ErrInvalid)
	}
	if len(ops) > hastate.MaxBatchOps {
		return nil, &hastate.LimitError{
			Limit:   "operations of a batch",
			Maximum: hastate.MaxBatchOps,
			Actual:  uint64(len(ops)),
		}
	}
	var out []byte
	size := 0
	for _, op := range ops {
		kind, group, err := s.checkOp(op)
		if err != nil {
			return nil, err
		}
		before := len(out)
		if out, err = appendOp(out, s.withToken(op), kind, group); err != nil {
			return nil, err
		}
		size += len(out) - before
	}
	if size > hastate.MaxBatchBytes {
		return nil, &hastate.LimitError{Limit: "bytes of a batch", Maximum: hastate.MaxBatchBytes, Actual: uint64(size)}
	}
	return out, nil
}

// appendOp encodes an operation of a kind, and gives it a group unless that is empty: who
// decodes a message of which a part comes twice, merges the two.
func appendOp(out []byte, op *pb.SessionOp, kind protowire.Number, group string) ([]byte, error) {
	var room [2 * hastate.MaxNameBytes]byte
	addition := room[:0]
	if group != "" {
		addition = appendGroup(addition, kind, group)
	}
	size := proto.Size(op)
	if out == nil {
		out = make([]byte, 0, protowire.SizeTag(itemOps)+protowire.SizeBytes(size+len(addition)))
	}
	out = protowire.AppendTag(out, itemOps, protowire.BytesType)
	out = protowire.AppendVarint(out, uint64(size+len(addition))) //nolint:gosec // lengths are not negative
	begin := len(out)
	out, err := proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(out, op)
	switch {
	case err != nil:
		// It could not be sent, nor could what shares a message with it.
		return nil, fmt.Errorf("%w: a string in the operation is not UTF-8", hastate.ErrInvalid)
	case len(out)-begin != size:
		// What shares a message with it could not be read.
		return nil, fmt.Errorf("%w: the operation was modified while being submitted", hastate.ErrInvalid)
	}
	return append(out, addition...), nil
}

// appendGroup is an operation of a kind with a group and nothing else.
func appendGroup(out []byte, kind protowire.Number, group string) []byte {
	out = protowire.AppendTag(out, kind, protowire.BytesType)
	field := otherGroup
	size := protowire.SizeTag(otherGroup) + protowire.SizeBytes(len(group))
	if kind == kindPut {
		//nolint:gosec // lengths are not negative
		out = protowire.AppendVarint(out, uint64(protowire.SizeTag(putSession)+protowire.SizeBytes(size)))
		out = protowire.AppendTag(out, putSession, protowire.BytesType)
		field = sessionGroup
	}
	out = protowire.AppendVarint(out, uint64(size)) //nolint:gosec // lengths are not negative
	out = protowire.AppendTag(out, field, protowire.BytesType)
	return protowire.AppendString(out, group)
}

// The kinds of operations are the field numbers of pb.SessionOp.
const (
	kindPut protowire.Number = iota + 1
	kindAppend
	kindDelete
	kindTouch
)

// checkOp returns the kind of an operation, and the group that it lacks: none if it has one,
// and none if it is the default one, which nodes fill in.
func (s *Sessions) checkOp(op *pb.SessionOp) (kind protowire.Number, lacks string, err error) {
	var id, group string
	var request *pb.RequestId
	switch o := op.GetOp().(type) {
	case *pb.SessionOp_Put:
		if o.Put.GetSession() == nil {
			return 0, "", fmt.Errorf("%w: put without a session", hastate.ErrInvalid)
		}
		kind = kindPut
		id = o.Put.Session.Id
		group = o.Put.Session.Group
		request = o.Put.Request
	case *pb.SessionOp_Append:
		if o.Append == nil {
			return 0, "", fmt.Errorf("%w: empty append", hastate.ErrInvalid)
		}
		kind = kindAppend
		id = o.Append.Id
		group = o.Append.Group
		request = o.Append.Request
	case *pb.SessionOp_Delete:
		if o.Delete == nil {
			return 0, "", fmt.Errorf("%w: empty delete", hastate.ErrInvalid)
		}
		kind = kindDelete
		id = o.Delete.Id
		group = o.Delete.Group
		request = o.Delete.Request
	case *pb.SessionOp_Touch:
		if o.Touch == nil {
			return 0, "", fmt.Errorf("%w: empty touch", hastate.ErrInvalid)
		}
		kind = kindTouch
		id = o.Touch.Id
		group = o.Touch.Group
		request = o.Touch.Request
	default:
		return 0, "", fmt.Errorf("%w: empty operation", hastate.ErrInvalid)
	}
	switch {
	case group == "" && s.group != hastate.DefaultGroup:
		lacks = s.group
	case group != "" && group != s.group:
		return 0, "", fmt.Errorf("%w: operation on group %q sent to the sessions of group %q",
			hastate.ErrInvalid, group, s.group)
	}
	if request != nil {
		return 0, "", fmt.Errorf("%w: the client assigns request ids: leave request unset", hastate.ErrInvalid)
	}
	return kind, lacks, checkSessionID(id)
}
