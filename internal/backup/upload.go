// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/storage/datadir"
	"github.com/hastate/hastate/snapshot"
)

// uploaded is one verified archive of an upload.
type uploaded struct {
	snapshot.Info
	offset int64
}

// state returns the archive's state.
func (u uploaded) state(f *os.File) (*snapshot.Reader, error) {
	return snapshot.NewReader(io.NewSectionReader(f, u.offset, u.Size))
}

// splitUpload verifies the archives that follow each other in a file. There is at least one.
func splitUpload(f *os.File) (archives []uploaded, err error) {
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, err
	}
	for offset := int64(0); offset < size || offset == 0; {
		r, err := snapshot.NewReader(io.NewSectionReader(f, offset, size-offset))
		if err != nil {
			return nil, err
		}
		info, err := snapshot.Inspect(io.NewSectionReader(f, offset, r.Size()))
		if err != nil {
			return nil, err
		}
		archives = append(archives, uploaded{Info: info, offset: offset})
		offset += info.Size
	}
	return archives, nil
}

// prepare verifies an upload, and leaves in its file only the archive to restore. That has the
// removals of the later archives, so nothing is left to do once Raft has it.
func (a *Archives) prepare(f *os.File) (snapshot.Info, error) {
	archives, err := splitUpload(f)
	if err != nil {
		return snapshot.Info{}, fmt.Errorf("%w: the archive cannot be used, nothing was changed: %w",
			hastate.ErrInvalid, err)
	}
	restored := archives[0]
	if !restored.Header.GetBackup() {
		return snapshot.Info{}, fmt.Errorf(
			"%w: this archive is for transfers between nodes: use one from 'hactl snapshot save'", hastate.ErrInvalid)
	}

	later, err := a.laterRemovals(f, archives)
	if err != nil {
		return snapshot.Info{}, fmt.Errorf("read a later backup: nothing was changed: %w", err)
	}
	all, err := a.Dir.State.Removals(restored.Header.GetCreatedUnixMs())
	if err == nil {
		all.Add(later)
		err = all.Check()
	}
	if err == nil && len(archives) > 1 {
		restored.Info, err = a.amend(f, restored, later)
	}
	if err != nil {
		return snapshot.Info{}, fmt.Errorf("restore: nothing was changed: %w", err)
	}
	return restored.Info, nil
}

// laterRemovals reads those of all archives but the first.
func (a *Archives) laterRemovals(f *os.File, archives []uploaded) (all fsm.Removals, err error) {
	created := archives[0].Header.GetCreatedUnixMs()
	for _, later := range archives[1:] {
		if err := a.Dir.Room(later.Size); err != nil {
			return all, err
		}
		state, err := later.state(f)
		if err != nil {
			return all, err
		}
		removals, err := fsm.ReadRemovals(a.Dir.File(datadir.RecoveryFile), state, later.Header, created)
		if err != nil {
			return all, err
		}
		all.Add(removals)
	}
	return all, nil
}

// amend replaces the content of f with one of its archives, in which the removals are repeated.
func (a *Archives) amend(f *os.File, archive uploaded, removals fsm.Removals) (_ snapshot.Info, err error) {
	if err := a.Dir.Room(archive.Size); err != nil {
		return snapshot.Info{}, err
	}
	state, err := archive.state(f)
	if err != nil {
		return snapshot.Info{}, err
	}
	header := state.Header()
	path := a.Dir.File(datadir.RecoveryFile)
	defer func() { err = errors.Join(err, os.RemoveAll(path)) }()
	if err := fsm.WriteAmended(path, state, header, removals); err != nil {
		return snapshot.Info{}, err
	}

	amended, err := os.Open(path)
	if err != nil {
		return snapshot.Info{}, err
	}
	defer func() { _ = amended.Close() }() // only read from
	stat, err := amended.Stat()
	if err = errors.Join(err, f.Truncate(0)); err != nil {
		return snapshot.Info{}, err
	}
	header.StateBytes = uint64(stat.Size()) //nolint:gosec // a size
	size, err := snapshot.WriteArchive(io.NewOffsetWriter(f, 0), header, amended)
	return snapshot.Info{Header: header, Size: size}, err
}
