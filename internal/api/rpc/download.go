// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// SaveSnapshot asks a node for a snapshot archive and waits for its first bytes. ctx bounds the
// whole transfer; cancel it if the archive is not read to its end. Errors are gRPC statuses.
func SaveSnapshot(ctx context.Context, cc grpc.ClientConnInterface, level pb.ReadLevel) (io.Reader, error) {
	call, err := pb.NewClusterServiceClient(cc).SaveSnapshot(ctx, &pb.SaveSnapshotRequest{Level: level})
	if err != nil {
		return nil, err
	}
	first, err := call.Recv()
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return nil, err
	}
	return &download{call: call, chunk: first.GetChunk()}, nil
}

type download struct {
	call  pb.ClusterService_SaveSnapshotClient
	chunk []byte // the unread rest of the last message
	err   error
}

func (d *download) Read(p []byte) (int, error) {
	for len(d.chunk) == 0 {
		if d.err != nil {
			return 0, d.err
		}
		var next *pb.SaveSnapshotResponse
		next, d.err = d.call.Recv()
		d.chunk = next.GetChunk()
	}
	n := copy(p, d.chunk)
	d.chunk = d.chunk[n:]
	return n, nil
}
