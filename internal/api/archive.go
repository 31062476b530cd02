// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/retry"
	"github.com/hastate/hastate/internal/rpc"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/rollout"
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
	return x.s.cfg.Snapshots.Save(ctx, &pacedWriter{ctx: ctx, to: chunkWriter{stream}})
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

// pacedWriter writes evenly, until ctx ends.
type pacedWriter struct {
	ctx  context.Context //nolint:containedctx // that of one call
	to   io.Writer
	pace pace
}

func (w *pacedWriter) Write(p []byte) (int, error) {
	if wait := w.pace.rest(time.Now(), len(p)); wait > 0 {
		if retry.Sleep(w.ctx, wait) != nil {
			return 0, context.Cause(w.ctx)
		}
	}
	return w.to.Write(p)
}

const (
	// archiveRate is how many bytes of an archive a node sends in a second, at most. Without
	// a limit it sends in bursts of as much as the reader's window takes, and those who write
	// meanwhile wait behind each; it is hardly done any sooner.
	archiveRate = 440 << 20
	// maxLag is how far behind the rate it may be and catch up: what comes from the disk is slower, what is in memory makes up for it.
	maxLag = 250 * time.Millisecond
	// minRest is how far ahead of it the next bytes may go. After each rest the threads have to be
	// woken, and the caches are full of other things: with rests of 2 ms an archive took a sixth more
	// of the processor, to rest after each chunk cost as much again as to send it.
	minRest = 5 * time.Millisecond
)

// pace spreads an archive evenly.
type pace struct {
	// next is when the next bytes are due.
	next time.Time
}

// rest is how long n bytes have to wait from now on.
func (p *pace) rest(now time.Time, n int) time.Duration {
	if earliest := now.Add(-maxLag); p.next.Before(earliest) {
		p.next = earliest
	}
	wait := p.next.Sub(now)
	p.next = p.next.Add(time.Duration(n) * time.Second / archiveRate)
	if wait < minRest {
		return 0
	}
	return wait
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

func passOn(stream pb.ClusterService_RestoreSnapshotServer, conn *grpc.ClientConn) (*pb.RestoreSnapshotResponse, error) {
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
