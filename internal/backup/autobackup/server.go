// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	grpcstatus "google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const progressInterval = 500 * time.Millisecond

// Server is the BackupService and the BackupDeletionService.
type Server struct {
	pb.UnimplementedBackupServiceServer
	pb.UnimplementedBackupDeletionServiceServer
	Scheduler *Scheduler
	IsLeader  func() bool
	// NotLeader returns the error that redirects a call.
	NotLeader func() error
	// Forwarded reports whether the leader has sent a call, which then applies only to this node's
	// store.
	Forwarded func(context.Context) bool
}

// leading returns the current term. Followers redirect even reads.
func (s Server) leading() (context.Context, error) {
	st := s.Scheduler.current()
	switch {
	case s.Scheduler.plan == nil && s.IsLeader():
		return nil, fmt.Errorf("%w: %s: "+
			"start every voter with --backup-to, or for a fleet set backup_to in fleet.yaml",
			hastate.ErrPrecondition, backupstore.NotConfigured)
	case !st.leading():
		return nil, s.NotLeader()
	}
	return st.term, nil
}

// storeError keeps a timeout or refusal by the store from being taken for one by the node.
func storeError(err error) error {
	if errors.Is(err, hastate.ErrInvalid) || errors.Is(err, hastate.ErrNotFound) {
		return err
	}
	return fmt.Errorf("%w: %s", hastate.ErrPrecondition, err.Error())
}

// TakeBackup asks the scheduler for a backup, after the one that may be running, and reports its
// progress.
func (s Server) TakeBackup(_ *pb.TakeBackupRequest, stream pb.BackupService_TakeBackupServer) error {
	term, err := s.leading()
	if err != nil {
		return err
	}
	queue := s.Scheduler.requests
	reply := make(chan outcome, 1)
	tick := time.NewTicker(progressInterval)
	defer tick.Stop()
	for {
		select {
		case queue <- reply:
			queue = nil
		case result := <-reply:
			switch {
			case result.err == nil:
				return stream.Send(&pb.TakeBackupResponse{
					Backup:   result.backup.Proto(),
					Location: s.Scheduler.plan.store.String(),
				})
			case term.Err() != nil:
				return s.NotLeader()
			}
			return storeError(result.err)
		case <-tick.C:
			st := s.Scheduler.current()
			err := stream.Send(&pb.TakeBackupResponse{Step: st.step, DoneBytes: st.done, TotalBytes: st.total})
			if err != nil {
				return err
			}
		case <-term.Done():
			return s.NotLeader()
		case <-stream.Context().Done():
			return stream.Context().Err()
		}
	}
}

// members returns the other stores that a call applies to, or an error if this node must not answer
// it.
func (s Server) members(ctx context.Context) (memberStores, error) {
	if s.Forwarded(ctx) && s.Scheduler.plan != nil {
		return memberStores{}, nil
	}
	if _, err := s.leading(); err != nil {
		return memberStores{}, err
	}
	return s.Scheduler.listMembers(ctx), nil
}

// ListBackups lists the stores of all members.
func (s Server) ListBackups(ctx context.Context, _ *pb.ListBackupsRequest) (*pb.ListBackupsResponse, error) {
	forwarded := s.Forwarded(ctx)
	plan := s.Scheduler.plan
	if forwarded &&
		(plan == nil ||
			backupstore.IsS3(plan.To) && slices.Contains(metadata.ValueFromIncomingContext(ctx, listedKey), plan.To)) {
		return &pb.ListBackupsResponse{}, nil
	}
	members, err := s.members(ctx)
	if err != nil {
		return nil, err
	}
	list, err := plan.store.List(ctx, "")
	if neverLed := forwarded && errors.Is(err, fs.ErrNotExist); err != nil && !neverLed {
		return nil, storeError(err)
	}
	resp := &pb.ListBackupsResponse{Location: plan.store.String(), ClusterId: s.Scheduler.source.ClusterID()}
	for _, b := range members.with(list) {
		resp.Backups = append(resp.Backups, b.Proto())
	}
	return resp, grpc.SetTrailer(ctx, metadata.MD{backupstore.UnlistedKey: members.failures})
}

// ReadBackup sends one stored backup, from whichever member has it.
func (s Server) ReadBackup(req *pb.ReadBackupRequest, stream pb.BackupService_ReadBackupServer) error {
	ctx := stream.Context()
	members, err := s.members(ctx)
	if err != nil {
		return err
	}
	body, err := s.Scheduler.plan.store.Get(ctx, req.GetName())
	switch holders := members.holders[req.GetName()]; {
	case err == nil:
		err = backupstore.SendChunks(body, func(chunk []byte) error {
			return stream.Send(&pb.ReadBackupResponse{Chunk: chunk})
		})
	case len(holders) > 0:
		err = s.relay(holders[0], req, stream)
	case errors.Is(err, hastate.ErrNotFound) && len(members.failures) > 0:
		// After ErrNotFound, a restore would take an older backup.
		err = fmt.Errorf("the backup may be on %s", members.failures[0])
	}
	if err != nil {
		return storeError(err)
	}
	return nil
}

func (s Server) relay(member string, req *pb.ReadBackupRequest, to pb.BackupService_ReadBackupServer) error {
	return s.Scheduler.Members.Forward(
		to.Context(),
		member,
		func(ctx context.Context, cc grpc.ClientConnInterface) error {
			from, err := pb.NewBackupServiceClient(cc).ReadBackup(ctx, req)
			for err == nil {
				var chunk *pb.ReadBackupResponse
				if chunk, err = from.Recv(); errors.Is(err, io.EOF) {
					return nil
				}
				if err == nil {
					err = to.Send(chunk)
				}
			}
			return fmt.Errorf("node %s: %w", member, err)
		},
	)
}

// DeleteBackup removes one backup from every member that has it. If it was the current one, the
// scheduler takes another.
func (s Server) DeleteBackup(ctx context.Context, req *pb.DeleteBackupRequest) (*pb.DeleteBackupResponse, error) {
	members, err := s.members(ctx)
	if err != nil {
		return nil, err
	}
	store := s.Scheduler.plan.store
	holders := members.holders[req.GetName()]
	list, err := store.List(ctx, "")
	if err != nil {
		return nil, storeError(err)
	}
	defer retry.Wake(s.Scheduler.deleted)
	if i := slices.IndexFunc(list, func(b backupstore.Backup) bool { return b.Name == req.GetName() }); i >= 0 {
		if err := store.Delete(ctx, list[i]); err != nil {
			return nil, storeError(err)
		}
	} else if len(holders) == 0 {
		return nil, fmt.Errorf("backup %.200q: %w", req.GetName(), hastate.ErrNotFound)
	}
	warning := store.Warning()
	for _, id := range holders {
		err := s.Scheduler.Members.Forward(ctx, id, func(ctx context.Context, cc grpc.ClientConnInterface) error {
			resp, err := pb.NewBackupDeletionServiceClient(cc).DeleteBackup(ctx, req)
			warning = cmp.Or(warning, resp.GetWarning())
			return err
		})
		if err != nil && grpcstatus.Code(err) != codes.NotFound { // in a shared directory, it is gone already
			return nil, storeError(fmt.Errorf("node %s: %w", id, err))
		}
	}
	return &pb.DeleteBackupResponse{Warning: warning}, nil
}
