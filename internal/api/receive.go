// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/encoded"
)

// receiveRaw receives one request of the public API and passes its bytes to use, which must not
// keep them. The size limit is checked here because the server must accept larger messages for Raft.
func receiveRaw(recv func(any) error, use func(message []byte) error) error {
	raw := encoded.Raw{Max: hastate.MaxMessageBytes}
	defer raw.Free()
	if err := recv(&raw); err != nil {
		return err
	}
	if raw.Len > raw.Max {
		return &hastate.LimitError{Limit: "bytes of a message", Maximum: hastate.MaxMessageBytes, Actual: uint64(raw.Len)}
	}
	return use(raw.Bytes())
}

// receiveChecked receives one request of the public API, and decodes it into m only if its size
// and its element counts are within the limits.
func receiveChecked(recv func(any) error, m proto.Message) error {
	return receiveRaw(recv, func(message []byte) error {
		if err := planOf(m.ProtoReflect().Descriptor()).check(message); err != nil {
			return err
		}
		if err := proto.Unmarshal(message, m); err != nil {
			return undecodable(err)
		}
		return nil
	})
}

// undecodable has the status code that gRPC itself gives a malformed message.
func undecodable(err error) error {
	return status.Errorf(codes.Internal, "cannot decode the request: %v", err)
}

// checkedRegistrar makes unary methods use receiveChecked. An interceptor cannot do that: gRPC
// decodes a unary request before it calls one.
type checkedRegistrar struct{ grpc.ServiceRegistrar }

// RegisterService implements grpc.ServiceRegistrar.
func (r checkedRegistrar) RegisterService(desc *grpc.ServiceDesc, impl any) {
	checked := *desc
	checked.Methods = slices.Clone(desc.Methods)
	for i, method := range desc.Methods {
		checked.Methods[i].Handler = func(srv any, ctx context.Context, recv func(any) error, next grpc.UnaryServerInterceptor) (any, error) {
			return method.Handler(srv, ctx, func(m any) error {
				return hastate.ToStatus(receiveChecked(recv, m.(proto.Message)))
			}, next)
		}
	}
	r.ServiceRegistrar.RegisterService(&checked, impl)
}
