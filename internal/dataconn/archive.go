// SPDX-License-Identifier: Apache-2.0

package dataconn

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// dialTimeout bounds the attempt to open a connection for data. The node waits for it a little longer, and then sends
// the archive in messages.
const dialTimeout = 1500 * time.Millisecond

// Archive is one that a node sends.
type Archive struct {
	call grpc.ServerStreamingClient[pb.SaveSnapshotResponse]
	// conn brings it; nil: the messages of the call do.
	conn net.Conn
	// chunk is the rest of the last message.
	chunk []byte
	// ended is what Read returned last.
	ended error
}

// SaveSnapshot asks a node for its state. creds are those of cc. ctx bounds the whole transfer, and has to be ended when
// the archive is not read to its end.
func SaveSnapshot(ctx context.Context, cc grpc.ClientConnInterface, creds credentials.TransportCredentials, level pb.ReadLevel) (*Archive, error) {
	call, err := pb.NewClusterServiceClient(cc).SaveSnapshot(ctx, &pb.SaveSnapshotRequest{Level: level, DataConnection: true})
	if err != nil {
		return nil, err //nolint:wrapcheck // a status of gRPC, which the caller knows how to read
	}
	a := &Archive{call: call}
	first, err := call.Recv()
	if err != nil {
		return nil, unexpectedEnd(err)
	}
	a.chunk = first.GetChunk()
	if len(first.GetTicket()) != ticketBytes {
		return a, nil // the node is older, or has no such connections
	}
	conn, errDial := a.dial(ctx, cc, creds, first.GetTicket())
	next, err := call.Recv()
	switch {
	case err == nil && next.GetTaken() && conn != nil:
		a.conn = conn
		context.AfterFunc(ctx, func() { _ = conn.Close() })
		return a, nil
	case err == nil && next.GetTaken():
		err = fmt.Errorf("the node is sending the archive over a data connection that could not be opened: %w", errDial)
	}
	if conn != nil {
		_ = conn.Close() // nothing was sent over it
	}
	a.chunk = next.GetChunk()
	return a, unexpectedEnd(err)
}

func (a *Archive) dial(ctx context.Context, cc grpc.ClientConnInterface, creds credentials.TransportCredentials, ticket []byte) (net.Conn, error) {
	at, ok := peer.FromContext(a.call.Context())
	target, named := cc.(interface{ Target() string })
	if !ok || !named {
		return nil, errors.New("the address of the node is not known")
	}
	authority := target.Target()
	authority = authority[strings.LastIndexByte(authority, '/')+1:]
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	return Dial(ctx, at.Addr, authority, creds, ticket)
}

// unexpectedEnd: a call that ends well has sent something.
func unexpectedEnd(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// Read returns io.EOF when the node says that all was sent.
func (a *Archive) Read(p []byte) (n int, err error) {
	switch {
	case a.ended != nil:
		return 0, a.ended
	case a.conn != nil:
		n, err = a.conn.Read(p)
	default:
		n, err = a.readChunk(p)
	}
	if err == nil || n > 0 {
		return n, nil
	}
	if a.conn != nil {
		_ = a.conn.Close() // only read from
		_, ended := a.call.Recv()
		if errors.Is(ended, io.EOF) && !errors.Is(err, io.EOF) {
			ended = fmt.Errorf("the data connection failed: %w", err)
		}
		err = ended
	}
	a.ended = err
	return 0, err
}

func (a *Archive) readChunk(p []byte) (int, error) {
	for len(a.chunk) == 0 {
		next, err := a.call.Recv()
		if err != nil {
			return 0, err //nolint:wrapcheck // a status of gRPC
		}
		a.chunk = next.GetChunk()
	}
	n := copy(p, a.chunk)
	a.chunk = a.chunk[n:]
	return n, nil
}
