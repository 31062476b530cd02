// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"bytes"
	"errors"
	"runtime"
	"slices"
	"testing"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func putOf(value []byte) *pb.SessionOp {
	return &pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: &pb.Session{Value: value}}}}
}

// through returns what the other side gets of a message that comes in frames.
func through[M proto.Message](t *testing.T, m, got M) M {
	t.Helper()
	sent, err := Codec().Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	defer sent.Free()
	var frames mem.BufferSlice
	for frame := range slices.Chunk(sent.Materialize(), 16<<10) {
		frames = append(frames, mem.SliceBuffer(frame))
	}
	if pipeline, ok := any(got).(*pb.PipelineRequest); ok { // as a node receives it
		raw := RawMessage{Max: frames.Len()}
		defer raw.Free()
		err = errors.Join(Codec().Unmarshal(frames, &raw), proto.Unmarshal(raw.Bytes(), pipeline))
	} else {
		err = Codec().Unmarshal(frames, got)
	}
	if err != nil {
		t.Fatal(err)
	}
	return got
}

// TestCodec: a message stays as it came when the buffers are used for the next ones.
func TestCodec(t *testing.T) {
	var sent, got []proto.Message
	for i, size := range []int{0, 10, 40_000, 40_000, 1 << 20, hastate.MaxMessageBytes} {
		value := bytes.Repeat([]byte{byte(i)}, size)
		for _, m := range []proto.Message{
			&pb.PipelineRequest{Items: []*pb.PipelineItem{{Ops: []*pb.SessionOp{putOf(value)}}}},
			&peerpb.AppendPipelineRequest{Append: &peerpb.AppendEntriesRequest{Entries: []*peerpb.RaftLog{{Data: value}}}},
		} {
			sent, got = append(sent, m), append(got, through(t, m, proto.Clone(m)))
		}
	}
	if !slices.EqualFunc(sent, got, proto.Equal) {
		t.Error("other messages came than were sent")
	}
}

// TestCodec_AnItemKeepsOnlyItself: the limits of a stream count what is in the items that wait. A
// client must not get more held behind them, neither by an item beside them that is refused, nor by
// a put that another operation takes the place of.
func TestCodec_AnItemKeepsOnlyItself(t *testing.T) {
	const size, messages = 1 << 20, 32
	for name, kind := range map[string]byte{"append": 2, "delete": 3} {
		replaced := putOf(make([]byte, size))
		replaced.ProtoReflect().SetUnknown([]byte{kind<<3 | 2, 0}) // It is sent last.
		large := &pb.PipelineItem{Ops: []*pb.SessionOp{putOf(make([]byte, size))}}
		m := &pb.PipelineRequest{Items: []*pb.PipelineItem{large, {Ops: []*pb.SessionOp{replaced}}, large}}
		var waiting []*pb.PipelineItem
		before := heap()
		for range messages {
			waiting = append(waiting, through(t, m, &pb.PipelineRequest{}).GetItems()[1])
		}
		if kept := heap() - before; kept > messages*size/4 {
			t.Errorf("%s: items of %d bytes keep %d each", name, proto.Size(waiting[0]), kept/messages)
		}
	}
}

// TestCodec_ACommandDoesNotKeepItsItem: the queue of a node counts request and operations, and
// nothing else that an item came with.
func TestCodec_ACommandDoesNotKeepItsItem(t *testing.T) {
	const size, messages = 1 << 20, 32
	item := &pb.PipelineItem{Request: &pb.RequestId{Client: 1}, Ops: []*pb.SessionOp{putOf(nil)}}
	item.ProtoReflect().SetUnknown(protowire.AppendBytes(
		protowire.AppendTag(nil, 99, protowire.BytesType),
		make([]byte, size),
	))
	var waiting []any
	before := heap()
	for range messages {
		got := through(t, &pb.PipelineRequest{Items: []*pb.PipelineItem{item}}, &pb.PipelineRequest{}).GetItems()[0]
		waiting = append(waiting, got.GetRequest(), got.GetOps())
	}
	if kept := heap() - before; kept > messages*size/4 {
		t.Errorf("each keeps %d bytes", kept/messages)
	}
	runtime.KeepAlive(waiting)
}

// heap is how many bytes are in use.
func heap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.GC() // for the pools
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}
