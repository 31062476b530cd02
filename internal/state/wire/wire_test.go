// SPDX-License-Identifier: Apache-2.0

package wire

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func aSession() *pb.Session {
	return &pb.Session{
		Group: "g", Id: "s", Owner: "o", Value: []byte("value"), BaseOffset: 1, ModelDigest: "d", Adapter: "a",
		Epoch: 2, TtlMs: 3, Revision: 4, CreateRevision: 5, WrittenAgeMs: 6,
	}
}

func aPut() *pb.SessionOp {
	return &pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: aSession(), IfRevision: 7, IfAbsent: true}}}
}

func anAppend() *pb.SessionOp {
	return &pb.SessionOp{Op: &pb.SessionOp_Append{Append: &pb.AppendRequest{
		Group: "h", Id: "t", Offset: 1, Data: []byte("data"), Epoch: 2, TrimBefore: 3, Owner: "p", TtlMs: 4,
	}}}
}

func aRequest() *pb.RequestId { return &pb.RequestId{Client: 1, Seq: 3, AckedBelow: 2} }

func aCommand(ops ...*pb.SessionOp) *pb.Command {
	return &pb.Command{Request: aRequest(), Op: &pb.Command_Sessions{Sessions: &pb.SessionOps{Ops: ops}}}
}

// usual are messages that need no help of the library.
func usual() []proto.Message {
	return []proto.Message{
		&pb.Entry{WallUnixMs: -5, Commands: []*pb.Command{aCommand(aPut()), aCommand(anAppend(), aPut())}},
		&pb.PipelineRequest{
			Items: []*pb.PipelineItem{{Id: 9, Request: aRequest(), Ops: []*pb.SessionOp{aPut(), anAppend()}}},
		},
	}
}

func marshal(t testing.TB, m proto.Message) []byte {
	t.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// within is a message and all in it.
func within(m proto.Message) (all []protoreflect.Message) {
	_ = protorange.Options{Stable: true}.Range(m.ProtoReflect(), func(p protopath.Values) error {
		if m, ok := p.Index(-1).Value.Interface().(protoreflect.Message); ok {
			all = append(all, m)
		}
		return nil
	}, nil)
	return all
}

// decodesAlike compares with the library what comes of b, as each kind of message. d may have been
// used before.
func decodesAlike(t *testing.T, d *Decoder, b []byte) {
	t.Helper()
	compare := func(got proto.Message, err error, allKnown bool) {
		t.Helper()
		want := got.ProtoReflect().New().Interface()
		wantErr := proto.Unmarshal(b, want)
		if (err == nil) != (wantErr == nil) || err == nil && !proto.Equal(got, want) {
			t.Fatalf("%x as %T\n got %v, %v\nwant %v, %v", b, got, got, err, want, wantErr)
		}
		if err != nil {
			return
		}
		if allKnown &&
			slices.ContainsFunc(within(want), func(m protoreflect.Message) bool { return len(m.GetUnknown()) > 0 }) {
			t.Fatalf("%x as %T: an unknown field was not noticed", b, got)
		}
	}
	entry, request, own := &pb.Entry{}, &pb.PipelineRequest{}, bytes.Clone(b)
	d.Reset()
	errEntry := d.Entry(own, entry)
	allKnown := d.AllKnown()
	errRequest := d.PipelineRequest(own, request)
	clear(own) // nothing is kept of it
	compare(entry, errEntry, allKnown)
	compare(request, errRequest, false)
}

// changesOf are ways to change one field.
func changesOf(f protoreflect.FieldDescriptor) []func(protoreflect.Message) {
	changes := []func(protoreflect.Message){func(m protoreflect.Message) { m.Clear(f) }}
	switch {
	case f.IsMap():
		return append(changes, func(m protoreflect.Message) {
			for i := range 20 {
				entries := m.Mutable(f).Map()
				entries.Set(protoreflect.ValueOf(fmt.Sprint(i)).MapKey(), entries.NewValue())
			}
		})
	case f.IsList():
		return append(changes, func(m protoreflect.Message) {
			l := m.Mutable(f).List()
			l.Append(l.NewElement())
		})
	case f.Message() != nil:
		return append(changes, func(m protoreflect.Message) { m.Set(f, m.NewField(f)) })
	}
	values, known := map[protoreflect.Kind][]any{
		protoreflect.BoolKind:   {true},
		protoreflect.EnumKind:   {protoreflect.EnumNumber(2), protoreflect.EnumNumber(-1)},
		protoreflect.Int64Kind:  {int64(math.MinInt64), int64(128)},
		protoreflect.Uint64Kind: {uint64(math.MaxUint64), uint64(128)},
		protoreflect.StringKind: {"ü", "\xff", strings.Repeat("t", 200)},
		protoreflect.BytesKind:  {[]byte{0xff}, bytes.Repeat([]byte("b"), 20_000)},
	}[f.Kind()]
	if !known {
		panic(fmt.Sprintf("add values of the kind of %s", f.FullName()))
	}
	for _, v := range values {
		changes = append(changes, func(m protoreflect.Message) { m.Set(f, protoreflect.ValueOf(v)) })
	}
	return changes
}

// TestEveryField changes one field at a time, so that no other hands the message to the library. It
// knows them by their descriptors: it fails for a new one that would be dropped.
func TestEveryField(t *testing.T) {
	var d Decoder
	for _, base := range usual() {
		for at, part := range within(base) {
			changes := []func(protoreflect.Message){
				func(m protoreflect.Message) { m.SetUnknown([]byte{0xf8, 0x7f, 1}) },
			}
			for i := range part.Descriptor().Fields().Len() {
				changes = append(changes, changesOf(part.Descriptor().Fields().Get(i))...)
			}
			for _, change := range changes {
				m := proto.Clone(base)
				change(within(m)[at])
				if b, err := proto.Marshal(m); err == nil {
					decodesAlike(t, &d, b)
				}
			}
		}
	}
}

// TestDamaged cuts messages short, and flips each of their bits.
func TestDamaged(t *testing.T) {
	var d Decoder
	for _, m := range usual() {
		good := marshal(t, m)
		for i := range good {
			decodesAlike(t, &d, good[:i])
			for bit := range 8 {
				b := bytes.Clone(good)
				b[i] ^= 1 << bit
				decodesAlike(t, &d, b)
			}
		}
	}
}

// TestMerged: parts of the same kind add up, and one of another kind takes the place of all before
// it.
func TestMerged(t *testing.T) {
	nest := func(b []byte, tags ...tag) []byte {
		for _, t := range tags {
			b = protowire.AppendBytes([]byte{byte(t)}, b)
		}
		return b
	}
	var d Decoder
	inAnyOrder := func(parts [][]byte, tags ...tag) {
		n := len(parts)
		for i := range n * n * n {
			decodesAlike(t, &d, nest(slices.Concat(parts[i%n], parts[i/n%n], parts[i/n/n]), tags...))
		}
	}
	inAnyOrder([][]byte{
		marshal(t, aPut()), marshal(t, anAppend()), marshal(t, &pb.SessionOp{Op: &pb.SessionOp_Touch{}}),
		nest([]byte("other"), sessionGroup, putSession, opPut), nest([]byte("other"), appendGroup, opAppend),
	}, sessionsOps, commandSessions, entryCommands)
	inAnyOrder([][]byte{
		marshal(t, aCommand(aPut())),
		marshal(t, aCommand(anAppend())),
		marshal(t, &pb.Command{Request: &pb.RequestId{Seq: 9}, Op: &pb.Command_Age{}}),
	}, entryCommands)
}

// TestReset_LeavesSessions: they become records of the state, while the decoder goes on.
func TestReset_LeavesSessions(t *testing.T) {
	many := &pb.Entry{}
	for range 3 * maxSlab {
		many.Commands = append(many.Commands, aCommand(aPut()))
	}
	var d Decoder
	got := &pb.Entry{}
	if err := d.Entry(marshal(t, many), got); err != nil || !d.AllKnown() || !proto.Equal(got, many) {
		t.Fatalf("%v, without the library: %v", err, d.AllKnown())
	}
	last := got.Commands[len(got.Commands)-1].GetSessions().Ops[0].GetPut().Session
	d.Reset()
	if !proto.Equal(last, aSession()) {
		t.Errorf("after Reset: %v", last)
	}
}

func FuzzDecode(f *testing.F) {
	for _, m := range usual() {
		f.Add(marshal(f, m))
	}
	f.Fuzz(func(t *testing.T, b []byte) { decodesAlike(t, new(Decoder), b) })
}
