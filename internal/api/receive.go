// SPDX-License-Identifier: Apache-2.0

package api

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/api/rpc"
)

// receiveRaw receives one request and passes its bytes to use, which must not keep them.
func receiveRaw(recv func(any) error, use func(message []byte) error) error {
	var raw rpc.RawMessage // the chain sets and checks the size limit
	defer raw.Free()
	if err := recv(&raw); err != nil {
		return err
	}
	return use(raw.Bytes())
}

// Decode decodes a request of the public API if its element counts are within the limits.
func (*Services) Decode(message []byte, into proto.Message) error {
	if err := planOf(into.ProtoReflect().Descriptor()).check(message); err != nil {
		return err
	}
	if err := proto.Unmarshal(message, into); err != nil {
		return undecodable(err)
	}
	return nil
}

// undecodable has the status code that gRPC itself gives a malformed message.
func undecodable(err error) error {
	return status.Errorf(codes.Internal, "cannot decode the request: %v", err)
}
