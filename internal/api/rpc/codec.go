// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
)

// Codec is gRPC's codec for protobuf, but also sends a Message and receives a Raw. The other side
// cannot tell the two apart.
func Codec() encoding.CodecV2 { return codec{encoding.GetCodecV2(grpcproto.Name)} }

type codec struct{ encoding.CodecV2 }

// Marshal implements encoding.CodecV2.
func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	if m, ok := v.(SharedMessage); ok {
		return mem.BufferSlice{mem.SliceBuffer(m)}, nil // its Free does nothing
	}
	return c.CodecV2.Marshal(v)
}

// Unmarshal implements encoding.CodecV2.
func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	if raw, ok := v.(*RawMessage); ok {
		raw.fill(data)
		return nil
	}
	return c.CodecV2.Unmarshal(data, v)
}
