// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"context"
	"fmt"
	"io"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/storage/datadir"
)

// Source is the state that is backed up.
type Source interface {
	ClusterID() string
	// Restored reports whether the cluster has taken over the state of another.
	Restored() bool
	// Fingerprint summarizes the current state. It or Milestone changes with everything but lease
	// renewals.
	Fingerprint(ctx context.Context) (string, error)
	// Milestone changes with each event that must be backed up at once, such as a purge. changed is
	// closed when it may have changed.
	Milestone() (value string, changed <-chan struct{})
	// Save writes an archive that goes to a location.
	Save(ctx context.Context, w io.Writer, location string) error
}

// NodeSource is the state of a node.
type NodeSource struct {
	Dir *datadir.Dir
	// Read returns when the local state has every acknowledged write.
	Read func(context.Context) error
	// Erased reports whether the sessions purged before a log index are gone from the state file.
	Erased  func(index uint64) bool
	Archive func(context.Context, io.Writer) error
	// Generation identifies the last recovery from quorum loss.
	Generation func() uint64
}

const (
	// erasureWait is how long a backup waits for a purge: until it ends, free pages of the state
	// file hold the purged sessions.
	erasureWait = time.Minute
	erasurePoll = 100 * time.Millisecond
	// roomEvery is how many bytes are written between checks of the free disk space.
	roomEvery = 16 << 20
)

// ClusterID implements Source.
func (n NodeSource) ClusterID() string { return n.Dir.State.ClusterID() }

// Restored implements Source.
func (n NodeSource) Restored() bool { return len(n.Dir.State.BackupSummary().GetAncestors()) > 0 }

// Fingerprint implements Source. Audit entries take no revision, so they are listed separately.
func (n NodeSource) Fingerprint(ctx context.Context) (string, error) {
	if err := n.Read(ctx); err != nil { // a deposed leader must not declare a backup current
		return "", err
	}
	m := n.Dir.State
	erased := func() bool { return m.EraseBefore() == 0 || n.Erased(m.EraseBefore()) }
	for waited := time.Duration(0); !erased() && waited < erasureWait; waited += erasurePoll {
		if err := retry.Sleep(ctx, erasurePoll); err != nil {
			return "", err
		}
	}
	parts := []any{m.Revision(), erased()}
	if newest, _ := m.Audit(fsm.AuditQuery{Limit: 1}); len(newest) > 0 {
		parts = append(parts, newest[0].GetNumber())
	}
	return fmt.Sprintln(parts...), nil
}

// Milestone implements Source.
func (n NodeSource) Milestone() (string, <-chan struct{}) {
	m := n.Dir.State
	changed := m.SettingsChanged()
	parts := []any{m.FeatureLevel(), m.AuthEnforced(), m.EraseBefore(), n.Generation()}
	if revision := m.LastRemoval(); revision > 0 {
		parts = append(parts, revision)
	}
	for _, c := range m.RevokedCertificates() {
		parts = append(parts, c.GetId())
	}
	for _, a := range m.BackupSummary().GetAncestors() {
		parts = append(parts, a.GetClusterId(), a.GetIndex())
	}
	return fmt.Sprintln(parts...), changed
}

// Save implements Source. A backup on the data directory's disk fails before it takes the space
// that the Raft log needs.
func (n NodeSource) Save(ctx context.Context, w io.Writer, location string) error {
	var data, backups unix.Stat_t
	if unix.Stat(n.Dir.File(datadir.StateFile), &data) == nil &&
		unix.Stat(location, &backups) == nil &&
		data.Dev == backups.Dev {
		w = &sparing{w: w, room: n.Dir.Room}
	}
	return n.Archive(ctx, w)
}

type sparing struct {
	w       io.Writer
	room    func(bytes int64) error
	allowed int
}

func (s *sparing) Write(p []byte) (int, error) {
	s.allowed -= len(p)
	if s.allowed < 0 {
		if err := s.room(roomEvery); err != nil {
			return 0, fmt.Errorf("the backup directory shares a disk with the data directory: %w", err)
		}
		s.allowed = roomEvery
	}
	return s.w.Write(p)
}
