// SPDX-License-Identifier: Apache-2.0

package api

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxChunk bounds the bytes of one message of an archive.
const maxChunk = 256 << 10

// SaveSnapshot sends the state of this node, once it reflects every write that
// was acknowledged before the call.
func (x *clusterServer) SaveSnapshot(req *pb.SaveSnapshotRequest, stream pb.ClusterService_SaveSnapshotServer) error {
	ctx := stream.Context()
	if _, err := x.s.read(ctx, req.GetLevel()); err != nil {
		return err
	}
	return x.s.cfg.Snapshots.Save(ctx, chunkWriter{stream})
}

// chunkWriter sends what is written in messages.
type chunkWriter struct {
	stream pb.ClusterService_SaveSnapshotServer
}

func (w chunkWriter) Write(p []byte) (written int, err error) {
	for part := range slices.Chunk(p, maxChunk) {
		if err := w.stream.Send(&pb.SaveSnapshotResponse{Chunk: part}); err != nil {
			return written, err
		}
		written += len(part)
	}
	return written, nil
}

// RestoreSnapshot restores on the leader; any other node passes the stream on.
func (x *clusterServer) RestoreSnapshot(upload pb.ClusterService_RestoreSnapshotServer) error {
	stream := &auditedUpload{ClusterService_RestoreSnapshotServer: upload}
	defer stream.setTarget()
	ctx := stream.Context()
	id, local := x.s.leader()
	if local {
		var ended []string
		for _, g := range x.s.cfg.State.Groups() {
			if r, _ := x.s.cfg.State.Rollout(g.GetName()); rollout.Active(r) {
				ended = append(ended, g.GetName())
			}
		}
		records, err := x.s.cfg.Snapshots.Restore(ctx, &chunkReader{stream: stream})
		if err != nil {
			return err
		}
		return stream.SendAndClose(&pb.RestoreSnapshotResponse{Records: records, EndedRollouts: ended})
	}
	if id == "" || string(id) == x.s.cfg.NodeID || rpc.Forwarded(ctx) {
		return x.s.notLeader()
	}
	conn, err := x.s.cfg.Peers.Conn(id)
	if err != nil {
		return fmt.Errorf("reach the leader %s: %w: %w", id, err, x.s.notLeader())
	}
	res, err := passOn(stream, conn)
	if err = fromLeader(id, err); err != nil {
		return err
	}
	return stream.SendAndClose(res)
}

func passOn(
	stream pb.ClusterService_RestoreSnapshotServer,
	conn *grpc.ClientConn,
) (*pb.RestoreSnapshotResponse, error) {
	to, err := pb.NewClusterServiceClient(conn).RestoreSnapshot(rpc.MarkForwarded(stream.Context()))
	if err != nil {
		return nil, err
	}
	for {
		msg, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return to.CloseAndRecv()
		}
		if err != nil {
			return nil, err // the context of the stream ends with the handler
		}
		if err := to.Send(msg); err != nil {
			return to.CloseAndRecv()
		}
	}
}

// chunkReader reads the bytes of an incoming archive.
type chunkReader struct {
	stream pb.ClusterService_RestoreSnapshotServer
	rest   []byte
}

func (r *chunkReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		msg, err := r.stream.Recv()
		if err != nil {
			return 0, err
		}
		if n := len(msg.GetChunk()); n > maxChunk {
			return 0, &hastate.LimitError{Limit: "bytes of a chunk", Maximum: maxChunk, Actual: uint64(n)}
		}
		r.rest = msg.GetChunk()
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}
