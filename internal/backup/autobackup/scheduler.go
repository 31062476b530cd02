// SPDX-License-Identifier: Apache-2.0

// Package autobackup takes backups on a schedule while a node leads, and removes old ones.
//
// The store, not the Raft log, says when the last backup was taken, so a new leader continues the
// schedule.
package autobackup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/backup/lineage"
	"github.com/hastate/hastate/internal/base/retry"
)

const (
	firstRetry = 2 * time.Second
	maxRetry   = 5 * time.Minute
	// maxClockSkew is how far in the future another leader's timestamp may be and still be
	// believed.
	maxClockSkew = time.Minute
	// surveyEvery is how often the store is checked for the backups of other clusters.
	surveyEvery = 5 * time.Minute
)

// Scheduler takes the backups of one node.
type Scheduler struct {
	// Members, if set before Run, adds the stores of the other members to status and to the Server.
	Members Members

	plan   *Plan // nil: backups are off
	source Source
	log    *slog.Logger
	// requests carries the reply channels of "hactl backup now".
	requests chan chan<- outcome
	// triggered asks for a backup.
	triggered chan struct{}
	// deleted asks for a check of the store.
	deleted chan struct{}

	mu     sync.Mutex
	status status
}

type outcome struct {
	backup backupstore.Backup
	err    error
}

// New returns a Scheduler. With a nil plan, it reports nothing and must not be run.
func New(plan *Plan, source Source, log *slog.Logger) *Scheduler {
	return &Scheduler{
		plan:      plan,
		source:    source,
		log:       log,
		requests:  make(chan chan<- outcome),
		triggered: make(chan struct{}, 1),
		deleted:   make(chan struct{}, 1),
	}
}

// Run takes backups until ctx, a term of leadership, ends. It retries failures itself.
func (s *Scheduler) Run(ctx context.Context) error {
	s.update(func(st *status) {
		st.term = ctx
		st.failure = nil
		st.retention = nil
		st.access = nil
		st.unshared = ""
	})
	backoff := retry.Backoff{First: firstRetry, Max: maxRetry}
	timer := time.NewTimer(0)
	defer timer.Stop()
	newcomers := time.NewTicker(newcomerEvery)
	defer newcomers.Stop()
	events := rate.NewLimiter(rate.Every(triggerInterval), triggerBurst)
	var changed <-chan struct{}
	var due time.Time
	forced := false
	for {
		var reply chan<- outcome
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		case <-newcomers.C:
			if changed == nil || !s.hasNewcomer(ctx) { // nil: an attempt is already scheduled
				continue
			}
		case <-s.deleted:
		case <-changed:
			changed = nil
			timer.Reset(min(time.Until(due), triggerDelay+events.Reserve().Delay()))
			continue
		case <-s.triggered:
			forced, changed = true, nil
			timer.Reset(triggerDelay)
			continue
		case reply = <-s.requests:
			forced = true // until it succeeds
		}
		_, changed = s.source.Milestone()
		b, err := s.attempt(ctx, forced)
		wait := min(time.Until(s.plan.next(time.Now())), surveyEvery)
		switch {
		case err == nil:
			forced = false
			backoff.Reset()
			s.update(func(st *status) { st.failure = nil })
		case ctx.Err() == nil:
			wait = min(wait, backoff.Next())
			s.update(func(st *status) {
				st.failure = err
				st.failures++
			})
			s.log.Warn("backup failed", "error", err, "retry_in", wait.Round(time.Millisecond))
		}
		if reply != nil {
			reply <- outcome{b, err}
		}
		due = time.Now().Add(wait)
		timer.Reset(wait)
	}
}

// attempt makes sure that the store has a good backup for the current period, and returns it.
func (s *Scheduler) attempt(ctx context.Context, forced bool) (b backupstore.Backup, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, s.plan.Timeout,
		fmt.Errorf("not finished within --backup-timeout (%v)", s.plan.Timeout))
	defer cancel()
	defer func() {
		if err != nil && ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		s.update(func(st *status) {
			st.started = time.Time{}
			st.step = ""
		})
	}()
	s.update(func(st *status) { st.started = time.Now() })
	s.progress("list", 0, 0)
	clusterID := s.source.ClusterID()
	if clusterID == "" { // which would select the backups of all clusters
		return b, errors.New("the cluster has no ID yet")
	}
	b, superseded, err := s.survey(ctx, clusterID)
	if err != nil {
		return b, err
	}
	// A copy that was restored from this cluster looks like its successor until this one writes
	// again.
	forced = forced || superseded || milestoneOf(b) != s.milestone()
	now := time.Now()
	if !forced &&
		b.Status == backupstore.Good &&
		now.Before(s.plan.next(b.Current)) &&
		b.Current.Sub(now) < maxClockSkew {
		return b, nil
	}
	if b, err = s.refresh(ctx, b, forced); err != nil {
		return b, err
	}
	s.update(func(st *status) { st.last = b })
	s.prune(ctx, b)
	return b, nil
}

// list returns the backups of all clusters, or only this one's if another's are unreadable.
func (s *Scheduler) list(ctx context.Context, clusterID string) ([]backupstore.Backup, error) {
	all, err := s.plan.store.List(ctx, "")
	if errors.Is(err, backupstore.ErrManifest) {
		return s.plan.store.List(ctx, clusterID)
	}
	return all, err
}

// survey returns the cluster's newest good backup, or the zero Backup, and whether a restore would
// pass over it.
func (s *Scheduler) survey(ctx context.Context, clusterID string) (b backupstore.Backup, superseded bool, err error) {
	if err := s.plan.store.Prepare(); err != nil {
		return b, false, err
	}
	list, err := s.list(ctx, clusterID)
	if err != nil {
		return b, false, err
	}
	i := slices.IndexFunc(list, func(b backupstore.Backup) bool {
		return b.ClusterID == clusterID && b.Status == backupstore.Good
	})
	if i >= 0 {
		b = list[i]
	}
	members := s.listMembers(ctx)
	clusters := lineage.Group(members.with(list))
	s.update(func(st *status) {
		st.last = b
		st.surveyed = clusters
		st.members = members
	})
	heads := clusters.Heads()
	superseded = heads.Find(clusterID) == nil
	isNew := clusters.Find(clusterID) == nil
	if !superseded || isNew && !s.source.Restored() {
		s.noteRivals(heads, clusterID)
	}
	return b, superseded, nil
}

// refresh marks the last backup as current if it is intact and the state has not changed. Otherwise
// it takes a new one.
func (s *Scheduler) refresh(ctx context.Context, last backupstore.Backup, forced bool) (backupstore.Backup, error) {
	store := s.plan.store
	started := time.Now()
	s.progress("wait for the state", 0, 0)
	// Taken before the archive: a change in between causes one backup too many, never one too few.
	milestone := s.milestone()
	state, err := s.source.Fingerprint(ctx)
	if err != nil {
		return last, fmt.Errorf("read the state: %w", err)
	}
	// New recipients need a new backup.
	fingerprint := fmt.Sprintf("%x",
		sha256.Sum256(fmt.Append(nil, state, slices.Sorted(slices.Values(s.plan.Recipients))))) +
		"-" + milestone
	if !forced && last.Fingerprint == fingerprint {
		err := store.Check(ctx, last, s.progress)
		if err == nil {
			last.Current = started.UTC()
			s.update(func(st *status) { st.unchanged++ })
			return last, store.Record(ctx, last)
		}
		if !errors.Is(err, backupstore.ErrCorrupt) {
			return last, err
		}
		s.log.Warn("the newest backup is corrupt, taking a new one", "error", err)
		s.update(func(st *status) {
			st.failures++
			st.last = backupstore.Backup{}
		})
		last.Status = backupstore.Corrupt
		if err := store.Record(ctx, last); err != nil {
			return last, err
		}
	}
	b, err := store.Put(
		ctx,
		func(w io.Writer) error { return s.source.Save(ctx, w, s.plan.To) },
		fingerprint,
		s.progress,
	)
	if err == nil {
		s.update(func(st *status) { st.taken++ })
		s.log.Info("backup taken",
			"location", store.String(),
			"name", b.Name,
			"bytes", b.Bytes,
			"revision", b.Revision,
			"duration", time.Since(started))
	}
	return b, err
}

// prune applies retention after checked was read back. A failure is reported, and retried after the
// next backup.
func (s *Scheduler) prune(ctx context.Context, checked backupstore.Backup) {
	s.progress("remove old backups", 0, 0)
	list, failure := s.list(ctx, checked.ClusterID)
	if failure == nil {
		s.noteRivals(lineage.Group(s.current().members.with(list)).Heads(), checked.ClusterID)
	}
	list = slices.DeleteFunc(list, func(b backupstore.Backup) bool { return b.ClusterID != checked.ClusterID })
	for _, b := range s.plan.expired(list, checked.Name, time.Now()) {
		if err := s.plan.store.Delete(ctx, b); err != nil {
			failure = err
			if b.Status == backupstore.Incomplete { // aborting an upload needs a permission of its own
				continue
			}
			break
		}
		s.progress("remove old backups", 0, 0)
		s.log.Info("old backup removed", "name", b.Name, "status", b.Status)
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		return
	}
	s.update(func(st *status) { st.retention = failure })
	if failure != nil {
		s.update(func(st *status) { st.failures++ })
		s.log.Warn("cannot remove old backups", "error", failure)
	}
}
