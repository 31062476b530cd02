// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// This file is the gRPC codec of nodes. It lets a server send one message to many streams
// and encode it once.

// SharedMessage is a serialised message. It is not changed any more, and may be sent by many
// streams at once, with SendMsg, of a server that has ServerOption.
type SharedMessage []byte

// EncodeOnce serialises m.
func EncodeOnce(m proto.Message) (SharedMessage, error) {
	b, err := proto.Marshal(m)
	if err != nil {
		return nil, fmt.Errorf("encode a message for many: %w", err)
	}
	return b, nil
}

// CodecOption lets a server send a Message beside messages that are not encoded yet.
func CodecOption() grpc.ServerOption { return grpc.ForceServerCodecV2(Codec()) }
