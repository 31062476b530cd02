// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
	bolt "go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// restorePath is where a state is received.
func restorePath(path string) string { return path + ".restore" }

// headered is a snapshot that comes with the header of its archive. Reading it
// gives the state file alone, and an error in place of io.EOF if its checksum is
// wrong.
type headered interface{ Header() *pb.ArchiveHeader }

// ownState is a snapshot that may be a stream of this Machine's own state file.
type ownState interface{ Live() bool }

// behind looks for an interface behind the wrappers that Raft puts around a
// snapshot.
func behind[T any](rc io.ReadCloser) (found T, has bool) {
	for {
		found, has = rc.(T)
		if has {
			return found, true
		}
		w, wraps := rc.(raft.ReadCloserWrapper)
		if !wraps {
			return found, false
		}
		rc = w.WrappedReadCloser()
	}
}

// Restore replaces the state by that of a snapshot. The new file is written
// aside, synced and looked through before it takes the place of the old one, so
// that a restore that fails changes nothing. Readers go on; watchers have to
// list afresh. When it returns, the state is on the disk.
func (m *Machine) Restore(rc io.ReadCloser) (err error) {
	defer func() { err = errors.Join(err, rc.Close()) }()
	if own, has := behind[ownState](rc); has && own.Live() {
		return nil // The state is there already.
	}
	var h *pb.ArchiveHeader
	if archive, has := behind[headered](rc); has {
		h = archive.Header()
	}
	temp := restorePath(m.opts.Path)
	db, found, err := m.receive(rc, h, temp, feature.Highest)
	if err != nil {
		return errors.Join(fmt.Errorf("restore the state: %w", err), removeStale(temp))
	}
	if err := m.replace(db, found, h, temp); err != nil {
		return err
	}
	return m.flush() // The index of the header, if it is above that of the file.
}

// rehearsalPath is where Rehearse tries a state.
func rehearsalPath(path string) string { return path + ".rehearsal" }

// rehearsalLead is how many entries may be applied while Rehearse goes on.
const rehearsalLead = 1_000_000_000

// Rehearse does all that Restore would do with the state of a backup, and keeps nothing of it. r
// gives the bytes of the state alone, h is the header of its archive. It also refuses a backup
// whose feature level is above the cluster's.
func (m *Machine) Rehearse(r io.Reader, h *pb.ArchiveHeader) error {
	temp := rehearsalPath(m.opts.Path)
	applied, _ := m.Applied()
	h = proto.CloneOf(h)
	h.Index = max(h.GetIndex(), applied) + rehearsalLead
	db, _, err := m.receive(r, h, temp, m.FeatureLevel())
	if err == nil {
		err = db.Close()
	}
	return errors.Join(err, removeStale(temp))
}

// receive writes a state file aside and opens it. It refuses a state above maxLevel.
func (m *Machine) receive(r io.Reader, h *pb.ArchiveHeader, temp string, maxLevel uint32) (*bolt.DB, contents, error) {
	if err := writeAside(r, h, temp); err != nil {
		return nil, contents{}, err
	}
	found, err := examineFile(temp, math.MaxInt64)
	if err != nil {
		return nil, contents{}, err
	}
	if err := checkHeader(h, found.meta); err != nil {
		return nil, contents{}, err
	}
	if err := feature.Require(maxLevel, state.FeatureLevel(found.settings), "restoring this archive"); err != nil {
		return nil, contents{}, err
	}
	if h.GetBackup() {
		if err := m.rebaseFile(temp, h, found); err != nil {
			return nil, contents{}, err
		}
		if found, err = inspectFile(temp, math.MaxInt64); err != nil {
			return nil, contents{}, err
		}
	}
	db, err := openFile(temp, nil)
	return db, found, err
}

// writeAside copies r into a new, synced file.
func writeAside(r io.Reader, h *pb.ArchiveHeader, temp string) error {
	if err := removeStale(temp); err != nil {
		return err
	}
	f, err := os.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_EXCL, fileMode)
	if err != nil {
		return fmt.Errorf("write the state to a temporary file: %w", err)
	}
	n, err := io.Copy(f, r)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("write the state to a temporary file: %w", err)
	}
	if h != nil && uint64(n) != h.GetStateBytes() {
		return fmt.Errorf("%w: the state has %d bytes, its header says %d", ErrDamaged, n, h.GetStateBytes())
	}
	return nil
}

// checkHeader compares what the header says with what the state says of itself.
func checkHeader(h *pb.ArchiveHeader, found meta) error {
	switch {
	case h == nil:
		return nil
	case h.GetClusterId() != found.clusterID:
		return fmt.Errorf("%w: the state belongs to cluster %q, its header says %q",
			ErrDamaged, found.clusterID, h.GetClusterId())
	case h.GetRevision() != found.revision:
		return fmt.Errorf("%w: the state has revision %d, its header says %d",
			ErrDamaged, found.revision, h.GetRevision())
	}
	return nil
}

// replace puts the received file in the place of the current one.
func (m *Machine) replace(db *bolt.DB, found contents, h *pb.ArchiveHeader, temp string) error {
	defer m.hurryUp()()
	m.flushing.Lock()
	defer m.flushing.Unlock()
	m.mu.RLock()
	failed := m.failed
	m.mu.RUnlock()
	if failed != nil {
		return errors.Join(failed, db.Close(), removeStale(temp))
	}
	if _, err := m.writable(); err != nil { // so that there is one file to close
		return errors.Join(m.halt(fmt.Errorf("restore the state: %w", err)), db.Close(), removeStale(temp))
	}
	streamed, err := os.Open(temp)
	if err != nil {
		return errors.Join(fmt.Errorf("restore the state: %w", err), db.Close(), removeStale(temp))
	}
	if err := os.Rename(temp, m.opts.Path); err != nil {
		return errors.Join(fmt.Errorf("restore the state: %w", err), db.Close(), streamed.Close(), removeStale(temp))
	}
	if err := fsutil.SyncDir(filepath.Dir(m.opts.Path)); err != nil {
		// The old file is gone, and the new one may be after a power loss.
		return errors.Join(m.halt(err), db.Close(), streamed.Close())
	}
	m.mu.Lock()
	old := m.db
	oldStreamed := m.streamed
	m.streamed = streamed
	if err := m.endView(); err != nil {
		m.opts.Logger.Warn("cannot finish reading the replaced state file", "error", err)
	}
	m.adopt(db, found)
	m.decoded.Clear()
	m.restores++
	if h.GetIndex() > m.applied {
		// The entries between are Raft's own, no-ops and barriers: the state
		// includes them.
		m.reach(h.GetIndex(), h.GetTerm())
	}
	m.ring.reset(m.state.Revision)
	if m.expiry != nil {
		m.expiry.restart()
	}
	m.mu.Unlock()
	m.changed.wake()
	m.changedIn.wakeAll()
	m.progress.wake()
	m.tasks.Go(func() { m.closeReplaced(old, oldStreamed) })
	return nil
}

// rebaseFile makes a backup's state one of this cluster, now.
func (m *Machine) rebaseFile(path string, h *pb.ArchiveHeader, found contents) (err error) {
	archived := found.meta
	archivedSettings := found.settings
	if applied, _ := m.Applied(); h.GetIndex() <= applied {
		return fmt.Errorf("%w: a backup must be restored after log entry %d, its header says %d",
			hastate.ErrInvalid, applied, h.GetIndex())
	}
	inFleet, err := m.inFleet()
	if err != nil {
		return err
	}
	removals, err := m.Removals(h.GetCreatedUnixMs())
	if err != nil {
		return err
	}
	liveFleet, err := m.fleetRecords("")
	if err != nil {
		return err
	}
	db, err := openFile(path, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	var live meta
	var settings *pb.ClusterSettings
	v, end, err := m.snapshotView(func(*view) {
		settings = m.state.Settings
		live = meta{
			clusterID: m.state.ClusterID, revision: m.state.Revision, version: versionFor(settings),
			configuration: m.configuration, configurationIndex: m.configurationIndex,
		}
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, end()) }()
	live.applied = h.GetIndex()
	live.term = h.GetTerm()
	// As far as the index, which leaps for the backup of another cluster: clients may
	// remember revisions that one has given since.
	live.revision = max(live.revision, archived.revision+live.applied-min(archived.applied, live.applied)) + 1
	// All records that say when they were written are the backup's: they are as idle
	// as they were then.
	live.age = archived.age
	live.nextBlock = archived.nextBlock
	// A cluster that replaces a lost one often keeps its CA, so that cluster's revocations still
	// matter.
	if settings != nil && archived.clusterID != live.clusterID {
		settings = state.WithRevoked(settings, archivedSettings.GetRevoked()...)
		parent := &pb.Ancestor{
			ClusterId:     archived.clusterID,
			Index:         archived.applied,
			CreatedUnixMs: h.GetCreatedUnixMs(),
		}
		settings = state.WithAncestors(settings, append(archivedSettings.GetAncestors(), parent)...)
	}
	return db.Update(func(tx *bolt.Tx) error {
		r := rebase{
			tx:           tx,
			live:         v,
			meta:         live,
			settings:     settings,
			wall:         h.GetCreatedUnixMs(),
			keepVersions: inFleet,
			index:        found.index,
			removals:     removals,
			liveFleet:    liveFleet,
		}
		return r.run()
	})
}

// WriteAmended writes the state of a backup to a file, with the removals of later backups repeated.
// r gives the state, and h is the header of its archive, which stays right except for the size.
func WriteAmended(path string, r io.Reader, h *pb.ArchiveHeader, removals Removals) error {
	if err := writeAside(r, h, path); err != nil {
		return err
	}
	found, err := examineFile(path, math.MaxInt64)
	if err != nil {
		return err
	}
	db, err := openFile(path, nil)
	if err != nil {
		return err
	}
	err = db.Update(func(tx *bolt.Tx) error {
		amended := rebase{
			tx:       tx,
			meta:     found.meta,
			settings: cmp.Or(found.settings, &pb.ClusterSettings{FeatureLevel: feature.Level2}),
			wall:     h.GetCreatedUnixMs(),
			index:    found.index,
			removals: removals,
		}
		amended.meta.version = versionFor(amended.settings)
		if err := amended.repeatRemovals(); err != nil {
			return err
		}
		if err := amended.putSettings(); err != nil {
			return err
		}
		return amended.finish()
	})
	return errors.Join(err, db.Close())
}

// Flush returns when the state file has everything that was applied.
func (m *Machine) Flush() error { return m.flush() }
