// SPDX-License-Identifier: Apache-2.0

// Package restore begins a new cluster from a backup (--restore-from).
//
// The founder that would write the first log entry installs the backup as its first Raft snapshot
// instead. That is one atomic step, and the other founders receive the snapshot like any new
// member. So there is never a leader without the state, and a node that has data never gets here.
package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/snapshot"
)

const (
	firstDelay, maxDelay = time.Second, 30 * time.Second
	// attemptTimeout bounds one attempt. A store that sends nothing fails much sooner.
	attemptTimeout = 6 * time.Hour
)

// Restorer restores one backup on a node without data. It is used by one goroutine.
type Restorer struct {
	// Store is opened for each attempt, so a corrected key or CA file needs no restart.
	Store backupstore.Config
	// BackupTo is where this node writes backups, and so where an earlier restore may have
	// continued.
	BackupTo string
	// ClusterID is as in node.RestoreConfig, and so are the next two fields.
	ClusterID string
	Ignore    string
	IfExists  bool
	NodeID    string
	Version   string
	// MutualTLS is whether this node can enforce roles and revocations.
	MutualTLS bool
	Dir       *datadir.Dir
	// Running, if set, reports whether a cluster is still running and backs up to BackupTo.
	Running func(ctx context.Context, clusterID string) bool
	// Deliver hands a request to this node's own Raft.
	Deliver func(ctx context.Context, request any, body io.Reader) (any, error)
	Logger  *slog.Logger

	// running is the cluster that has answered Running. A retry does not ask again, since each
	// answer costs it a backup.
	running  string
	failures int
	failure  error
	retryAt  time.Time
}

// Restore is a discovery.RestoreFunc. After a failure, it repeats the error until the next attempt
// is due.
func (r *Restorer) Restore(
	ctx context.Context,
	first *pb.InitCluster,
	voters raft.Configuration,
	founders map[string]pb.BackupPeerServiceClient,
	progress func(string),
) (bool, error) {
	if time.Now().Before(r.retryAt) {
		return false, r.failure
	}
	if r.failure == nil {
		progress("looking for a backup in " + r.Store.Location)
	}
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	restored, err := r.attempt(ctx, fsm.Seed{First: first, Voters: voters}, founders, progress)
	if err == nil {
		return restored, nil
	}
	r.failure = fmt.Errorf("cannot restore, will retry: %w; "+
		"to start with an empty state instead, restart all founders without --restore-from and --restore-if-exists",
		err)
	r.retryAt = time.Now().Add(retry.Delay(r.failures, firstDelay, maxDelay))
	r.failures++
	if r.failures == 1 { // discovery repeats it
		r.Logger.Error("cannot restore a backup", "error", r.failure)
	}
	return false, r.failure
}

// attempt restores the newest backup that is not corrupt. After any other error, an older one would
// lose data needlessly.
func (r *Restorer) attempt(
	ctx context.Context,
	seed fsm.Seed,
	founders map[string]pb.BackupPeerServiceClient,
	progress func(string),
) (restored bool, err error) {
	c, err := r.catalog(ctx, founders)
	if err != nil {
		return false, err
	}
	candidates, err := r.choose(c)
	if err != nil {
		return false, err
	}
	if len(candidates) == 0 && r.IfExists {
		r.Logger.Warn("no founder has a backup to restore, so the cluster starts empty",
			"location", c[0].store.String())
		return false, nil
	}
	defer r.remove(datadir.RecoveryFile)
	var corrupt error
	for _, b := range candidates {
		h, err := r.prepare(ctx, c, &b, seed, progress)
		if errors.Is(err, backupstore.ErrCorrupt) {
			r.Logger.Error("skipping a corrupt backup; changes since the next older one will be lost",
				"backup", b.Name,
				"error", err)
			corrupt = cmp.Or(corrupt, err)
			continue
		}
		if err == nil {
			err = r.install(ctx, h, seed.Voters)
		}
		if err == nil {
			r.Logger.Info("restored a backup",
				"from", b.store.String(),
				"backup", b.Name,
				"created", b.Created,
				"old_cluster", b.ClusterID,
				"index", h.GetIndex())
		}
		return err == nil, err
	}
	if cause := cmp.Or(corrupt, c[0].missing); cause != nil {
		return false, fmt.Errorf("%w in %s: %w", backupstore.ErrNoBackup, c[0].store, cause)
	}
	return false, fmt.Errorf("%w in %s", backupstore.ErrNoBackup, c[0].store)
}

// prepare downloads a backup and makes the cluster's first state of it, in datadir.RecoveryFile.
// It returns the header for that state, whose index is far above that of every backup.
func (r *Restorer) prepare(
	ctx context.Context,
	c catalog,
	b *candidate,
	seed fsm.Seed,
	progress func(string),
) (*pb.ArchiveHeader, error) {
	f, err := os.OpenFile(r.Dir.File(datadir.UploadFile), os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	defer r.remove(datadir.UploadFile)
	defer func() { _ = f.Close() }() // it is removed
	info, err := b.store.ReadToFile(ctx, b.Backup, f, func(_ string, done, total int64) {
		progress(fmt.Sprintf("restoring %s: %d%% downloaded", b.Name, 100*done/max(total, done, 1)))
	})
	if err != nil {
		return nil, err
	}
	h := info.Header
	// The name of a single file says none of this.
	b.ClusterID = h.GetClusterId()
	b.Index = h.GetIndex()
	b.Created = time.UnixMilli(h.GetCreatedUnixMs())
	b.Summary = h.GetSummary()
	if !h.GetBackup() || h.GetClusterId() == "" {
		return nil, fmt.Errorf("%s: %w: it was not saved from a running cluster", b.Name, backupstore.ErrCorrupt)
	}
	var newest []backupstore.Backup
	seed.Ancestors, newest, err = r.ancestry(ctx, c, b.Backup)
	if err != nil {
		return nil, err
	}
	seed.Removals, err = r.laterRemovals(ctx, c, h, progress)
	if err != nil {
		return nil, err
	}
	notes := append(undone(b.Backup, newest), r.passedOver(c, b.Backup)...)
	// Without a cluster, nobody can run such a purge again first.
	if err := seed.Removals.Check(); err != nil {
		notes = append(notes, hastate.Reason(err))
	}
	for _, note := range notes {
		r.Logger.Warn("the restore undoes later changes", "undone", note)
	}
	seed.Audit = r.auditEntries(b.Backup, notes)
	if err := r.Dir.Room(2 * info.Size); err != nil { // three copies at most, and one is there
		return nil, err
	}
	state, err := snapshot.NewReader(f)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	h.Index = max(h.GetIndex(), highestIndex(c.backups()))
	seed.Index = snapshot.RestoreMeta(info, seed.First.GetClusterId(), now).Index
	revision, settings, err := fsm.WriteSeed(r.Dir.File(datadir.RecoveryFile), state, state.Header(), seed)
	switch {
	case errors.Is(err, fsm.ErrDamaged): // its text is advice for a data directory
		return nil, fmt.Errorf("%s: %w: the state in it is invalid", b.Name, backupstore.ErrCorrupt)
	case err != nil:
		return nil, fmt.Errorf("%s: %w", b.Name, err)
	case !r.MutualTLS && (settings.GetAuthEnforced() || len(settings.GetRevoked()) > 0):
		return nil, fmt.Errorf(
			"%s enforces roles or revokes certificates, which needs mutual TLS: set --tls-cert, --tls-key and --tls-ca",
			b.Name,
		)
	}
	first := snapshot.Stream{
		Index:     seed.Index,
		Term:      fsm.SeedTerm,
		Revision:  revision,
		ClusterID: seed.First.GetClusterId(),
	}
	return snapshot.NewHeader(first, false, now, r.Version), nil
}

// laterRemovals returns what the backups after an archive have purged and revoked.
func (r *Restorer) laterRemovals(
	ctx context.Context,
	c catalog,
	archive *pb.ArchiveHeader,
	progress func(string),
) (all fsm.Removals, err error) {
	err = r.clusters(c.backups()).ReadLater(archive, func(b backupstore.Backup) (err error) {
		progress("reading the purges and revocations in " + b.Name)
		for _, stored := range c.locate([]backupstore.Backup{b}) {
			var removals fsm.Removals
			removals, err = r.readRemovals(ctx, stored, archive.GetCreatedUnixMs())
			if err == nil {
				all.Add(removals)
				break
			}
		}
		return err
	})
	return all, err
}

func (r *Restorer) readRemovals(ctx context.Context, b candidate, backupUnixMs int64) (fsm.Removals, error) {
	f, err := os.OpenFile(r.Dir.File(datadir.LaterFile), os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return fsm.Removals{}, err
	}
	defer r.remove(datadir.LaterFile)
	defer func() { _ = f.Close() }() // it is removed
	info, err := b.store.ReadToFile(ctx, b.Backup, f, nil)
	if err != nil {
		return fsm.Removals{}, err
	}
	state, err := snapshot.NewReader(f)
	if err != nil {
		return fsm.Removals{}, err
	}
	removals, err := fsm.ReadRemovals(r.Dir.File(datadir.RecoveryFile), state, info.Header, backupUnixMs)
	if errors.Is(err, fsm.ErrDamaged) { // its text is advice for a data directory
		err = fmt.Errorf("%s: %w: the state in it is invalid", b.Name, backupstore.ErrCorrupt)
	}
	return removals, err
}

// install gives the prepared state to Raft. The request has term 0, so that a crash leaves either
// the whole state or nothing, and Raft refuses it if this node has meanwhile heard from a leader.
func (r *Restorer) install(ctx context.Context, h *pb.ArchiveHeader, voters raft.Configuration) error {
	f, err := os.Open(r.Dir.File(datadir.RecoveryFile))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // only read from
	stat, err := f.Stat()
	if err != nil {
		return err
	}
	h.StateBytes = uint64(stat.Size()) //nolint:gosec // a size
	archive, w := io.Pipe()
	written := make(chan struct{})
	go func() {
		defer close(written)
		_, err := snapshot.WriteArchive(w, h, f)
		w.CloseWithError(err)
	}()
	reply, err := r.Deliver(ctx, &raft.InstallSnapshotRequest{
		ProtocolVersion: raft.ProtocolVersionMax, SnapshotVersion: raft.SnapshotVersionMax,
		LastLogIndex: h.GetIndex(), LastLogTerm: h.GetTerm(), Size: snapshot.ArchiveSize(h),
		Configuration: raft.EncodeConfiguration(voters), ConfigurationIndex: h.GetIndex(),
	}, archive)
	_ = archive.Close() // it never fails
	<-written
	if resp, ok := reply.(*raft.InstallSnapshotResponse); err == nil && (!ok || !resp.Success) {
		return errors.New("this node has meanwhile been contacted by a cluster")
	}
	return err
}

// remove deletes a temporary file. What is left is removed at the next start.
func (r *Restorer) remove(name string) { _ = os.Remove(r.Dir.File(name)) }
