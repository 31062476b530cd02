// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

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
}

// leading returns the current term. Followers redirect even reads, because each node may have a directory of its own.
func (s Server) leading() (context.Context, error) {
	st := s.Scheduler.current()
	switch {
	case s.Scheduler.plan == nil && s.IsLeader():
		return nil, fmt.Errorf("%w: backups are not configured on the leader: start every voter with --backup-to", hastate.ErrPrecondition)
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

// TakeBackup asks the scheduler for a backup, after the one that may be running, and reports its progress.
func (s Server) TakeBackup(_ *pb.TakeBackupRequest, stream pb.BackupService_TakeBackupServer) error {
	term, err := s.leading()
	if err != nil {
		return err
	}
	queue, reply := s.Scheduler.requests, make(chan outcome, 1)
	tick := time.NewTicker(progressInterval)
	defer tick.Stop()
	for {
		select {
		case queue <- reply:
			queue = nil
		case result := <-reply:
			switch {
			case result.err == nil:
				return stream.Send(&pb.TakeBackupResponse{Backup: result.backup.Proto(), Location: s.Scheduler.plan.store.String()})
			case term.Err() != nil:
				return s.NotLeader()
			}
			return storeError(result.err)
		case <-tick.C:
			st := s.Scheduler.current()
			if err := stream.Send(&pb.TakeBackupResponse{Step: st.step, DoneBytes: st.done, TotalBytes: st.total}); err != nil {
				return err
			}
		case <-term.Done():
			return s.NotLeader()
		case <-stream.Context().Done():
			return stream.Context().Err()
		}
	}
}

// ListBackups lists the store.
func (s Server) ListBackups(ctx context.Context, _ *pb.ListBackupsRequest) (*pb.ListBackupsResponse, error) {
	if _, err := s.leading(); err != nil {
		return nil, err
	}
	store := s.Scheduler.plan.store
	list, err := store.List(ctx, "")
	if err != nil {
		return nil, storeError(err)
	}
	resp := &pb.ListBackupsResponse{Location: store.String(), ClusterId: s.Scheduler.source.ClusterID()}
	for _, b := range list {
		resp.Backups = append(resp.Backups, b.Proto())
	}
	return resp, nil
}

// ReadBackup sends one stored backup.
func (s Server) ReadBackup(req *pb.ReadBackupRequest, stream pb.BackupService_ReadBackupServer) error {
	if _, err := s.leading(); err != nil {
		return err
	}
	body, err := s.Scheduler.plan.store.Get(stream.Context(), req.GetName())
	if err != nil {
		return storeError(err)
	}
	if err := backupstore.SendChunks(body, func(chunk []byte) error { return stream.Send(&pb.ReadBackupResponse{Chunk: chunk}) }); err != nil {
		return storeError(err)
	}
	return nil
}

// DeleteBackup removes one backup. If it was the current one, the scheduler takes another.
func (s Server) DeleteBackup(ctx context.Context, req *pb.DeleteBackupRequest) (*pb.DeleteBackupResponse, error) {
	if _, err := s.leading(); err != nil {
		return nil, err
	}
	store := s.Scheduler.plan.store
	list, err := store.List(ctx, "")
	if err != nil {
		return nil, storeError(err)
	}
	i := slices.IndexFunc(list, func(b backupstore.Backup) bool { return b.Name == req.GetName() })
	if i < 0 {
		return nil, fmt.Errorf("backup %.200q: %w", req.GetName(), hastate.ErrNotFound)
	}
	defer retry.Wake(s.Scheduler.deleted)
	if err := store.Delete(ctx, list[i]); err != nil {
		return nil, storeError(err)
	}
	return &pb.DeleteBackupResponse{Warning: store.Warning()}, nil
}
