// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Proto converts b for the API.
func (b Backup) Proto() *pb.Backup {
	return &pb.Backup{
		Name:          b.Name,
		Status:        string(b.Status),
		ClusterId:     b.ClusterID,
		CreatedUnixMs: max(0, b.Created.UnixMilli()),
		CurrentUnixMs: max(0, b.Current.UnixMilli()),
		Index:         b.Index,
		Revision:      b.Revision,
		Encrypted:     b.Encrypted,
		Bytes:         b.Bytes,
		Sha256:        b.SHA256,
		Summary:       b.Summary,
	}
}

// FromProto is the reverse of Proto.
func FromProto(b *pb.Backup) Backup {
	return Backup{
		Name:      b.GetName(),
		Status:    Status(b.GetStatus()),
		ClusterID: b.GetClusterId(),
		Created:   time.UnixMilli(b.GetCreatedUnixMs()),
		Current:   time.UnixMilli(b.GetCurrentUnixMs()),
		Index:     b.GetIndex(),
		Revision:  b.GetRevision(),
		Encrypted: b.GetEncrypted(),
		Bytes:     b.GetBytes(),
		SHA256:    b.GetSha256(),
		Summary:   b.GetSummary(),
	}
}

// UnlistedKey is the trailer of ListBackups that names the members whose stores could not be
// listed.
const UnlistedKey = "hastate-unlisted-bin"

// NotConfigured is in the error of a leader that has no store.
const NotConfigured = "backups are not configured on the leader"

// Get opens a backup as it is stored. It refuses the names of other objects.
func (s *Store) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if _, ok := parseName(name); !ok {
		return nil, fmt.Errorf("%w: %q is not the name of a backup", hastate.ErrInvalid, name)
	}
	r, err := s.objects.get(ctx, name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("backup %s: %w", name, hastate.ErrNotFound)
	}
	return r, err
}

// remote reads a store through a node. It cannot write.
type remote struct {
	objects
	listed []*pb.Backup
	open   Opener
}

// Opener starts the download of a backup from a node. next returns its chunks, and then io.EOF.
type Opener func(ctx context.Context, name string) (next func() ([]byte, error), err error)

// Chunks makes the result of an Opener from that of a streaming call.
func Chunks[T any, M interface {
	*T
	GetChunk() []byte
}](stream grpc.ServerStreamingClient[T], err error) (func() ([]byte, error), error) {
	return func() ([]byte, error) {
		resp, err := stream.Recv()
		return M(resp).GetChunk(), err
	}, err
}

const chunkBytes = 256 << 10

// Send passes a listed backup to send in chunks, as it is stored.
func (s *Store) Send(ctx context.Context, b Backup, send func([]byte) error) error {
	body, err := s.objects.get(ctx, b.Name)
	if err != nil {
		return err
	}
	return SendChunks(body, send)
}

// SendChunks passes body to send, and closes it.
func SendChunks(body io.ReadCloser, send func([]byte) error) error {
	defer func() { _ = body.Close() }() // only read from
	chunk := make([]byte, chunkBytes)
	for {
		n, err := body.Read(chunk)
		if sendErr := send(chunk[:n]); sendErr != nil || err == io.EOF { // a wrapped io.EOF is a broken connection
			return sendErr
		}
		if err != nil {
			return err
		}
	}
}

// OpenRemote returns the store that a node has listed, for reading only. Backups are decrypted
// here, so the node needs no identity.
func OpenRemote(location string, listed []*pb.Backup, open Opener, identityFile string) (s *Store, err error) {
	s = &Store{location: location, objects: remote{listed: listed, open: open}}
	if identityFile != "" {
		s.identities, err = readIdentities(identityFile)
	}
	return s, err
}

func (r remote) backups(clusterID string) (list []Backup) {
	for _, b := range r.listed {
		if clusterID == "" || b.GetClusterId() == clusterID {
			list = append(list, FromProto(b))
		}
	}
	return list
}

func (r remote) get(ctx context.Context, name string) (io.ReadCloser, error) {
	ctx, cancel := context.WithCancel(ctx)
	body := &chunks{cancel: cancel}
	var err error
	body.next, err = r.open(ctx, name)
	if err == nil {
		_, err = body.Read(nil) // a refusal arrives instead of the first chunk
	}
	if err == nil || errors.Is(err, io.EOF) {
		return body, nil
	}
	cancel()
	if status.Code(err) == codes.NotFound {
		return nil, fs.ErrNotExist
	}
	return nil, err
}

type chunks struct {
	next   func() ([]byte, error)
	cancel context.CancelFunc
	rest   []byte
}

func (c *chunks) Read(p []byte) (int, error) {
	for len(c.rest) == 0 {
		chunk, err := c.next()
		if err != nil {
			return 0, err
		}
		c.rest = chunk
	}
	n := copy(p, c.rest)
	c.rest = c.rest[n:]
	return n, nil
}

func (c *chunks) Close() error {
	c.cancel()
	return nil
}
