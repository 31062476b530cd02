// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/peerpb"
)

// InstallSnapshot hands a snapshot to the Raft node, which reads it in its main
// loop.
func (s *service) InstallSnapshot(
	stream grpc.ClientStreamingServer[peerpb.InstallSnapshotRequest, peerpb.InstallSnapshotResponse],
) error {
	ctx := stream.Context()
	from, err := s.t.admit(ctx, true)
	if err != nil {
		return err
	}
	parts := make(chan snapshotPart, 1)
	// The goroutine ends with the stream's context, which gRPC ends when this
	// function returns.
	if !s.t.start(func() { receiveSnapshot(stream, parts) }) {
		return s.t.stopping()
	}
	reader := &snapshotReader{
		ctx: ctx, stop: s.t.ctx, parts: parts, idle: s.t.opts.SnapshotIdle,
		silence: max(senderSilence, 4*s.t.opts.Heartbeat), heard: func() time.Time { return s.t.heardFrom(from) },
	}
	first, err := reader.part()
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	r, err := snapshotRequestFromProto(first.GetHeader())
	if err == nil && r.SnapshotVersion > 0 {
		err = checkConfiguration(r.Configuration)
	}
	if err != nil {
		return invalid(err)
	}
	if err := checkHeader(from, r); err != nil {
		return err
	}
	if err := s.t.opts.Guard.CheckSnapshot(from, r); err != nil {
		return unavailable(err)
	}
	reader.left = r.Size
	// Raft takes the sender of a snapshot for the leader, but stays a candidate if it is one in
	// this term. If that leader dies before it sends anything else, this node refuses the pre-votes
	// of all others for ever, and nobody leads. A heartbeat makes it a follower.
	heartbeat := &raft.AppendEntriesRequest{RPCHeader: r.RPCHeader, Term: r.Term, Leader: r.Leader}
	if _, err := s.t.handOver(ctx, heartbeat, nil); err != nil {
		return err
	}
	now := &installing{from: from, term: r.Term}
	s.t.installing.Store(now)
	defer s.t.installing.CompareAndSwap(now, nil)
	resp, err := as[*raft.InstallSnapshotResponse](s.t.handOver(ctx, r, reader))
	if err != nil {
		return err
	}
	return stream.SendAndClose(snapshotResponseToProto(resp))
}

// installing is a snapshot of a leader.
type installing struct {
	from raft.ServerID
	term uint64
}

// whileInstalling answers a heartbeat in the place of the Raft node while that reads a snapshot of
// the same leader; nil: it has to answer itself. Raft reads, and restores, in its main loop. A
// leader that needs this node for its majority would step down meanwhile, and the next one would
// begin anew, for ever if the snapshot is large. What the answer says is true: the term is read
// after the request has come.
func (t *Transport) whileInstalling(from raft.ServerID, r *raft.AppendEntriesRequest) *raft.AppendEntriesResponse {
	now := t.installing.Load()
	if now == nil || !isHeartbeat(r) || now.from != from || now.term != r.Term || t.watch.term() != r.Term {
		return nil
	}
	id := []byte(t.opts.ID)
	return &raft.AppendEntriesResponse{
		ProtocolVersion: r.ProtocolVersion, ID: id, Addr: id,
		Term:    r.Term,
		Success: true,
	}
}

// snapshotPart is a message of the stream, or why there are no more.
type snapshotPart struct {
	msg *peerpb.InstallSnapshotRequest
	err error // io.EOF: the sender is done
}

func receiveSnapshot(
	stream grpc.ClientStreamingServer[peerpb.InstallSnapshotRequest, peerpb.InstallSnapshotResponse],
	parts chan<- snapshotPart,
) {
	for {
		msg, err := stream.Recv()
		select {
		case parts <- snapshotPart{msg: msg, err: err}:
		case <-stream.Context().Done():
			return
		}
		if err != nil {
			return
		}
	}
}

// senderSilence is how long the sender of a snapshot may say nothing at all, or four heartbeat
// timeouts if that is longer. It may need time to read the next part, but its heartbeats go on
// meanwhile. When its host has vanished, this node is needed for an election.
const senderSilence = 2 * time.Second

// heard is when a node has sent an append or a heartbeat last.
type heard struct {
	from raft.ServerID
	at   time.Time
}

// heardFrom is when a node was heard last, the zero time if another one was since.
func (t *Transport) heardFrom(id raft.ServerID) time.Time {
	if h := t.heard.Load(); h != nil && h.from == id {
		return h.at
	}
	return time.Time{}
}

// snapshotReader is the data of a snapshot. The main loop of Raft is blocked in
// Read, so Read returns with an error when nothing comes for a while. An error
// stays: Raft reads on after one, to drain the stream.
type snapshotReader struct {
	ctx   context.Context // of the stream
	stop  context.Context // of the transport
	parts <-chan snapshotPart
	// idle is how long a part may take.
	idle time.Duration
	// silence is how long the sender may be silent meanwhile.
	silence time.Duration
	// heard is when the sender has sent something else last.
	heard func() time.Time
	left  int64  // announced and not yet received
	rest  []byte // received and not yet read
	err   error
}

func (r *snapshotReader) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	for len(r.rest) == 0 {
		if r.err != nil {
			return 0, r.err
		}
		r.rest, r.err = r.chunk()
	}
	n := copy(b, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// WriteTo implements io.WriterTo. Raft reads a snapshot through a reader of its own, but drains
// this one when it has refused the snapshot. The rest need not come for that: a node without room
// for it would be sent all of it every few seconds.
func (r *snapshotReader) WriteTo(w io.Writer) (int64, error) {
	if w == io.Discard {
		return 0, nil
	}
	return io.Copy(w, struct{ io.Reader }{r})
}

func (r *snapshotReader) chunk() ([]byte, error) {
	msg, err := r.part()
	switch {
	case errors.Is(err, io.EOF) && r.left > 0:
		return nil, fmt.Errorf("the snapshot is truncated, %d bytes short of its announced size: %w",
			r.left, io.ErrUnexpectedEOF)
	case err != nil:
		return nil, err
	}
	data := msg.GetChunk()
	switch {
	case len(data) == 0:
		return nil, errors.New("a snapshot chunk has no data")
	case len(data) > MaxChunkBytes:
		return nil, fmt.Errorf("a snapshot chunk has %d bytes, the limit is %d", len(data), MaxChunkBytes)
	case int64(len(data)) > r.left:
		return nil, errors.New("the snapshot is longer than announced")
	}
	r.left -= int64(len(data))
	return data, nil
}

// part waits for the next message. io.EOF: the sender is done.
func (r *snapshotReader) part() (*peerpb.InstallSnapshotRequest, error) {
	begun := time.Now()
	for wait := r.patience(begun); wait > 0; wait = r.patience(begun) {
		select {
		case p := <-r.parts:
			if p.err == nil || errors.Is(p.err, io.EOF) {
				return p.msg, p.err
			}
			return nil, fmt.Errorf("receive a snapshot chunk: %w", p.err)
		case <-time.After(wait):
		case <-r.ctx.Done():
			return nil, status.FromContextError(r.ctx.Err()).Err()
		case <-r.stop.Done():
			return nil, status.Error(codes.Unavailable, "stopping")
		}
	}
	return nil, status.Errorf(codes.DeadlineExceeded, "timed out after %v waiting for a snapshot chunk",
		time.Since(begun).Round(time.Millisecond))
}

// patience is how much longer to wait for a part, as far as is known now.
func (r *snapshotReader) patience(begun time.Time) time.Duration {
	waited := time.Since(begun)
	return min(r.idle-waited, r.silence-min(waited, time.Since(r.heard())))
}
