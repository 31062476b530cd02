// SPDX-License-Identifier: Apache-2.0

package rpc

import "google.golang.org/grpc/mem"

// RawMessage receives a message without decoding it, on a server that has ServerOption.
type RawMessage struct {
	// Max is the length of the longest message whose bytes are kept.
	Max int
	// Len is the length of the received message on the wire.
	Len int

	buf mem.Buffer
}

func (r *RawMessage) fill(data mem.BufferSlice) {
	r.Len = data.Len()
	if r.Len <= r.Max {
		r.buf = data.MaterializeToBuffer(mem.DefaultBufferPool())
	}
}

// Bytes returns the message, or nil if it is longer than Max. They are valid until Free.
func (r *RawMessage) Bytes() []byte {
	if r.buf == nil {
		return nil
	}
	return r.buf.ReadOnlyData()
}

// Free returns the bytes to gRPC's pool.
func (r *RawMessage) Free() {
	if r.buf != nil {
		r.buf.Free()
		r.buf = nil
	}
}
