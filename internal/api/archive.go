// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/rollout"
)

// maxChunk bounds the bytes of one message of an archive.
const maxChunk = 256 << 10

// maxStall is how long the other side of an archive may take nothing, or send nothing. One that is being saved keeps old pages of
// the state file in use, which grows meanwhile; one that is being restored keeps others out. For the streams of sessions see mustBeRead.
const maxStall = 30 * time.Second

// ticketTime is how long a node waits for the connection that an archive is to be sent over.
const ticketTime = 2 * time.Second

// SaveSnapshot sends the state of this node, once it reflects every write that
// was acknowledged before the call.
func (x *clusterServer) SaveSnapshot(req *pb.SaveSnapshotRequest, stream pb.ClusterService_SaveSnapshotServer) error {
	ctx := stream.Context()
	if _, err := x.s.read(ctx, req.GetLevel()); err != nil {
		return err
	}
	var to io.Writer = chunkWriter{x.s, stream}
	if req.GetDataConnection() {
		conn, err := x.dataConnection(stream)
		if err != nil {
			return err
		}
		if conn != nil {
			defer func() { _ = conn.Close() }() // what was written is on its way; the checksum at its end tells
			// Not by a deadline: gRPC clears that of a new connection at a moment of its own.
			defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
			to = connWriter{conn, x.s.stall}
		}
	}
	if err := x.s.cfg.Snapshots.Save(ctx, &pacedWriter{ctx: ctx, to: to}); err != nil {
		return fmt.Errorf("save snapshot: %w", err)
	}
	return nil
}

// dataConnection gives the caller of a stream the time to open a connection; nil: none came.
func (x *clusterServer) dataConnection(stream pb.ClusterService_SaveSnapshotServer) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(stream.Context(), ticketTime)
	defer cancel()
	conn, err := x.s.cfg.DataConnections.Accept(ctx, func(ticket []byte) error {
		return stream.Send(&pb.SaveSnapshotResponse{Ticket: ticket})
	})
	if err != nil {
		x.s.cfg.Logger.Debug("sending the archive over the gRPC stream", "error", err)
		return nil, stream.Context().Err()
	}
	if err := stream.Send(&pb.SaveSnapshotResponse{Taken: true}); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// inTime waits for a call on a stream, but no longer than a stall may last. Nothing ends such a call but its stream, which ends when
// its handler returns.
func (s *Services) inTime(call func() error) error {
	done := make(chan error, 1)
	s.receiving.Go(func() { done <- call() })
	timer := time.NewTimer(s.stall)
	defer timer.Stop()
	select {
	case err := <-done:
		return err
	case <-timer.C:
	}
	select {
	case err := <-done: // this process stood still
		return err
	default:
		return errStalled(s.stall)
	}
}

func errStalled(d time.Duration) error {
	return fmt.Errorf("%w: archive transfer stalled: no progress for %v", hastate.ErrPrecondition, d)
}

// connWriter writes to a connection, and closes it when nothing gets through.
type connWriter struct {
	conn  net.Conn
	stall time.Duration
}

func (w connWriter) Write(p []byte) (int, error) {
	timer := time.AfterFunc(w.stall, func() { _ = w.conn.Close() })
	n, err := w.conn.Write(p)
	if !timer.Stop() {
		err = errStalled(w.stall)
	}
	return n, err
}

// chunkWriter sends what is written in messages.
type chunkWriter struct {
	s      *Services
	stream pb.ClusterService_SaveSnapshotServer
}

func (w chunkWriter) Write(p []byte) (written int, err error) {
	for part := range slices.Chunk(p, maxChunk) {
		if err := w.s.inTime(func() error { return w.stream.Send(&pb.SaveSnapshotResponse{Chunk: part}) }); err != nil {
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
		timer := time.NewTimer(wait)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-w.ctx.Done():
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
func (x *clusterServer) RestoreSnapshot(stream pb.ClusterService_RestoreSnapshotServer) error {
	ctx := stream.Context()
	id, local := x.s.leader()
	if local {
		var ended []string
		for _, g := range x.s.cfg.State.Groups() {
			if r, _ := x.s.cfg.State.Rollout(g.GetName()); rollout.Active(r) {
				ended = append(ended, g.GetName())
			}
		}
		records, err := x.s.cfg.Snapshots.Restore(ctx, &chunkReader{s: x.s, stream: stream})
		if err != nil {
			return fmt.Errorf("restore snapshot: %w", err)
		}
		return stream.SendAndClose(&pb.RestoreSnapshotResponse{Records: records, EndedRollouts: ended})
	}
	if id == "" || string(id) == x.s.cfg.NodeID || wasForwarded(ctx) {
		return x.s.notLeader()
	}
	conn, err := x.s.cfg.Peers.Conn(id)
	if err != nil {
		return fmt.Errorf("reach the leader %s: %w: %w", id, err, x.s.notLeader())
	}
	res, err := x.s.passOn(stream, conn)
	if err = fromLeader(id, err); err != nil {
		return err
	}
	return stream.SendAndClose(res)
}

func (s *Services) passOn(stream pb.ClusterService_RestoreSnapshotServer, conn *grpc.ClientConn) (*pb.RestoreSnapshotResponse, error) {
	to, err := pb.NewClusterServiceClient(conn).RestoreSnapshot(markForwarded(stream.Context()))
	if err != nil {
		return nil, err
	}
	for {
		var msg *pb.RestoreSnapshotRequest
		err := s.inTime(func() (err error) {
			msg, err = stream.Recv()
			return err
		})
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
	s      *Services
	stream pb.ClusterService_RestoreSnapshotServer
	rest   []byte
}

func (r *chunkReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		var msg *pb.RestoreSnapshotRequest
		err := r.s.inTime(func() (err error) {
			msg, err = r.stream.Recv()
			return err
		})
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
