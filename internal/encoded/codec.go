// SPDX-License-Identifier: Apache-2.0

package encoded

import (
	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/wire"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// buffers have every power of two as a size. gRPC clears the whole of a buffer before each use, and its own have none between
// 32 KiB and 1 MiB, which is where the appends of a busy cluster are.
var buffers = mem.NewTieredBufferPool(2<<10, 4<<10, 8<<10, 16<<10, 32<<10, 64<<10, 128<<10, 256<<10, 512<<10, 1<<20)

// Codec is gRPC's codec for protobuf, but takes a Message too, and is faster for what carries writes. The other side cannot tell the two apart.
func Codec() encoding.CodecV2 { return codec{encoding.GetCodecV2(grpcproto.Name)} }

type codec struct{ encoding.CodecV2 }

// Marshal implements encoding.CodecV2.
func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	if m, ok := v.(Message); ok {
		return mem.BufferSlice{mem.SliceBuffer(m)}, nil // its Free does nothing
	}
	m, _ := v.(*pb.AppendPipelineRequest)
	if len(m.GetAppend().GetEntries()) == 0 {
		return c.CodecV2.Marshal(v)
	}
	buf := buffers.Get(proto.Size(m))
	if _, err := (proto.MarshalOptions{UseCachedSize: true}).MarshalAppend((*buf)[:0], m); err != nil {
		buffers.Put(buf)
		return nil, err
	}
	return mem.BufferSlice{mem.NewBuffer(buf, buffers)}, nil
}

// Unmarshal implements encoding.CodecV2.
func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	buf := data.MaterializeToBuffer(buffers)
	defer buf.Free()
	// One that is larger will be refused, and the library needs less memory for millions of empty items.
	if m, ok := v.(*pb.PipelineRequest); ok && buf.Len() <= hastate.MaxMessageBytes {
		m.Reset()
		return new(wire.Decoder).PipelineRequest(buf.ReadOnlyData(), m)
	}
	if m, ok := v.(proto.Message); ok {
		return proto.Unmarshal(buf.ReadOnlyData(), m)
	}
	return c.CodecV2.Unmarshal(data, v)
}
