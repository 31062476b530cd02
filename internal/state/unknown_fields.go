// SPDX-License-Identifier: Apache-2.0

package state

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// knownCommand is known for a command, without reflection for what there is most of:
// puts and appends. TestKnown_EveryPlace holds it to known.
func knownCommand(cmd *pb.Command) bool {
	sessions, ok := cmd.GetOp().(*pb.Command_Sessions)
	if !ok {
		return known(cmd.ProtoReflect())
	}
	if !plain(cmd) || !plainID(cmd.GetRequest()) || !plain(sessions.Sessions) {
		return false
	}
	for _, op := range sessions.Sessions.GetOps() {
		var all bool
		switch o := op.GetOp().(type) {
		case *pb.SessionOp_Put:
			all = plain(op) && plain(o.Put) && plainID(o.Put.GetRequest()) && plain(o.Put.GetSession())
		case *pb.SessionOp_Append:
			all = plain(op) && plain(o.Append) && plainID(o.Append.GetRequest())
		default:
			all = known(op.ProtoReflect())
		}
		if !all {
			return false
		}
	}
	return true
}

// plain reports whether a message has itself no field that this program does not know.
func plain(m proto.Message) bool { return len(m.ProtoReflect().GetUnknown()) == 0 }

// plainID is plain for what is mostly not there.
func plainID(id *pb.RequestId) bool { return id == nil || plain(id) }

// known reports whether a message and all in it consist of fields that this program knows, and of
// enum numbers, at any depth: what is dropped or refused at one node only makes its state another
// one than that of the others. The depth is bounded by the schema and by the limit of
// proto.Unmarshal.
func known(m protoreflect.Message) bool {
	if len(m.GetUnknown()) > 0 {
		return false
	}
	for _, field := range tellingFields[m.Descriptor()] {
		if m.Has(field) && !knownIn(field, m.Get(field)) {
			return false
		}
	}
	return true
}

// knownIn is known for all that a field has.
func knownIn(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
	switch {
	case field.IsMap():
		ok := true
		value.Map().Range(func(_ protoreflect.MapKey, v protoreflect.Value) bool {
			ok = knownValue(field.MapValue(), v)
			return ok
		})
		return ok
	case field.IsList():
		for i := range value.List().Len() {
			if !knownValue(field, value.List().Get(i)) {
				return false
			}
		}
		return true
	}
	return knownValue(field, value)
}

func knownValue(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
	if enum := field.Enum(); enum != nil {
		return enum.Values().ByNumber(value.Enum()) != nil
	}
	return known(value.Message())
}

// tellingFields has, for each message that a command can contain, the fields that hold messages or
// enums: every command is looked through, by its proposer and by every node.
var tellingFields = fieldTable{}.with(pb.File_hastate_v1_log_proto.Messages().ByName("Command"))

type fieldTable map[protoreflect.MessageDescriptor][]protoreflect.FieldDescriptor

func (t fieldTable) with(d protoreflect.MessageDescriptor) fieldTable {
	if _, seen := t[d]; seen {
		return t
	}
	t[d] = nil
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		value := f
		if f.IsMap() {
			value = f.MapValue()
		}
		if value.Message() != nil || value.Enum() != nil {
			t[d] = append(t[d], f)
		}
		if value.Message() != nil {
			t.with(value.Message())
		}
	}
	return t
}
