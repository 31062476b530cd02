// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Proto converts b for the API.
func (b Backup) Proto() *pb.Backup {
	return &pb.Backup{
		Name: b.Name, Status: string(b.Status), ClusterId: b.ClusterID, CreatedUnixMs: max(0, b.Created.UnixMilli()), CurrentUnixMs: max(0, b.Current.UnixMilli()),
		Index: b.Index, Revision: b.Revision, Encrypted: b.Encrypted, Bytes: b.Bytes, Sha256: b.SHA256,
	}
}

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
	client  pb.BackupServiceClient
	listing *pb.ListBackupsResponse
}

// OpenRemote returns the store that a node has listed, for reading only. Backups are decrypted here, so the node needs no identity.
func OpenRemote(client pb.BackupServiceClient, listing *pb.ListBackupsResponse, identityFile string) (s *Store, err error) {
	s = &Store{location: listing.GetLocation(), objects: remote{client: client, listing: listing}}
	if identityFile != "" {
		s.identities, err = readIdentities(identityFile)
	}
	return s, err
}

func (r remote) backups(clusterID string) (list []Backup) {
	for _, b := range r.listing.GetBackups() {
		if clusterID == "" || b.GetClusterId() == clusterID {
			list = append(list, Backup{
				Name: b.GetName(), Status: Status(b.GetStatus()), ClusterID: b.GetClusterId(), Created: time.UnixMilli(b.GetCreatedUnixMs()),
				Current: time.UnixMilli(b.GetCurrentUnixMs()), Index: b.GetIndex(), Revision: b.GetRevision(), Encrypted: b.GetEncrypted(),
				Bytes: b.GetBytes(), SHA256: b.GetSha256(),
			})
		}
	}
	return list
}

func (r remote) get(ctx context.Context, name string) (io.ReadCloser, error) {
	ctx, cancel := context.WithCancel(ctx)
	body := &chunks{cancel: cancel}
	var err error
	if body.stream, err = r.client.ReadBackup(ctx, &pb.ReadBackupRequest{Name: name}); err == nil {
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
	stream pb.BackupService_ReadBackupClient
	cancel context.CancelFunc
	rest   []byte
}

func (c *chunks) Read(p []byte) (int, error) {
	for len(c.rest) == 0 {
		resp, err := c.stream.Recv()
		if err != nil {
			return 0, err
		}
		c.rest = resp.GetChunk()
	}
	n := copy(p, c.rest)
	c.rest = c.rest[n:]
	return n, nil
}

func (c *chunks) Close() error {
	c.cancel()
	return nil
}
