// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	progressInterval = 500 * time.Millisecond
	chunkBytes       = 256 << 10
)

// Server is the BackupService.
type Server struct {
	pb.UnimplementedBackupServiceServer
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
	defer func() { _ = body.Close() }() // only read from
	for chunk := make([]byte, chunkBytes); ; {
		n, err := body.Read(chunk)
		if sendErr := stream.Send(&pb.ReadBackupResponse{Chunk: chunk[:n]}); sendErr != nil || err == io.EOF { // a wrapped io.EOF is a broken connection
			return sendErr
		}
		if err != nil {
			return storeError(err)
		}
	}
}
