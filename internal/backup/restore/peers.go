// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/backup/backupstore"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	listTimeout  = 5 * time.Minute
	maxListBytes = 64 << 20
)

// Server is the BackupPeerService. Each node may have a backup directory of its own.
type Server struct {
	pb.UnimplementedBackupPeerServiceServer
	// From and BackupTo are Store and BackupTo of this node's Restorer.
	From     backupstore.Config
	BackupTo string
	// Waiting reports whether this node has no state yet.
	Waiting func() bool
	// Authorize refuses a caller that must not read backups.
	Authorize func(context.Context) error
	Logger    *slog.Logger
}

func (s Server) list(ctx context.Context) ([]listing, error) {
	from := s.From
	from.IdentityFile = ""
	if !s.Waiting() { // the caller decrypts
		from.Location = ""
	}
	all, err := listStores(ctx, from, s.BackupTo, s.Logger)
	if err != nil {
		return nil, fmt.Errorf("%w: %s", hastate.ErrPrecondition, err.Error())
	}
	return all, nil
}

// ListStores lists this node's stores.
func (s Server) ListStores(ctx context.Context, _ *pb.ListStoresRequest) (*pb.ListStoresResponse, error) {
	all, err := s.list(ctx)
	resp := &pb.ListStoresResponse{}
	for _, l := range all {
		store := &pb.ListStoresResponse_Store{Location: l.store.String(), Requested: l.requested, Single: l.single}
		for _, b := range l.backups {
			store.Backups = append(store.Backups, b.Proto())
		}
		resp.Stores = append(resp.Stores, store)
	}
	return resp, err
}

// FetchBackup sends a backup that ListStores lists, and no other file.
func (s Server) FetchBackup(req *pb.FetchBackupRequest, stream pb.BackupPeerService_FetchBackupServer) error {
	ctx := stream.Context()
	if s.From.Location == "" || !s.Waiting() {
		return fmt.Errorf("%w: this node is not waiting for a restore", hastate.ErrPrecondition)
	}
	if err := s.Authorize(ctx); err != nil {
		return err
	}
	all, err := s.list(ctx)
	if err != nil {
		return err
	}
	for _, l := range all {
		for _, b := range l.backups {
			if l.store.String() == req.GetLocation() && b.Name == req.GetName() {
				return l.store.Send(ctx, b, func(chunk []byte) error {
					return stream.Send(&pb.FetchBackupResponse{Chunk: chunk})
				})
			}
		}
	}
	// Not ErrNotFound, after which the caller would settle for an older backup.
	return fmt.Errorf("%w: backup %q is not in this node's stores", hastate.ErrPrecondition, req.GetName())
}

// catalog lists the stores of all founders. It fails if one is unreadable, since that one may have
// the newest backup.
func (r *Restorer) catalog(ctx context.Context, founders map[string]pb.BackupPeerServiceClient) (catalog, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	all, err := listStores(ctx, r.Store, r.BackupTo, r.Logger)
	if err != nil {
		return nil, err
	}
	for _, id := range slices.Sorted(maps.Keys(founders)) {
		resp, err := founders[id].ListStores(ctx, &pb.ListStoresRequest{}, grpc.MaxCallRecvMsgSize(maxListBytes))
		if err != nil {
			return nil, fmt.Errorf("list the backups of founder %s: %s", id, status.Convert(err).Message())
		}
		for _, s := range resp.GetStores() {
			l := listing{requested: s.GetRequested(), single: s.GetSingle()}
			l.store, err = backupstore.OpenRemote(
				s.GetLocation()+" on "+id,
				s.GetBackups(),
				func(ctx context.Context, name string) (func() ([]byte, error), error) {
					return backupstore.Chunks(founders[id].FetchBackup(ctx, &pb.FetchBackupRequest{
						Location: s.GetLocation(),
						Name:     name,
					}))
				},
				r.Store.IdentityFile,
			)
			if err == nil {
				l.backups, err = l.store.List(ctx, "")
			}
			if err != nil {
				return nil, err
			}
			all = append(all, l)
		}
	}
	return all, nil
}
