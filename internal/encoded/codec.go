// SPDX-License-Identifier: Apache-2.0

package encoded

import (
	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/wire"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Codec is gRPC's codec for protobuf, but takes a Message too, and decodes the writes of clients faster. The other side cannot tell the two apart.
func Codec() encoding.CodecV2 { return codec{encoding.GetCodecV2(grpcproto.Name)} }

type codec struct{ encoding.CodecV2 }

// Marshal implements encoding.CodecV2.
func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	if m, ok := v.(Message); ok {
		return mem.BufferSlice{mem.SliceBuffer(m)}, nil // its Free does nothing
	}
	return c.CodecV2.Marshal(v)
}

// Unmarshal implements encoding.CodecV2.
func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(*pb.PipelineRequest)
	// One that is larger will be refused, and the library needs less memory for millions of empty items.
	if !ok || data.Len() > hastate.MaxMessageBytes {
		return c.CodecV2.Unmarshal(data, v)
	}
	buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buf.Free()
	m.Reset()
	return new(wire.Decoder).PipelineRequest(buf.ReadOnlyData(), m)
}
