// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/storage/datadir"
)

// SaveStopped writes an archive of a cluster whose nodes are all stopped. Each of its data
// directories has its node's ID as its name. The archive has all of the newest log, and so every
// acknowledged write. If the cluster has never formed, nothing is written and saved is false.
func SaveStopped(dirs []string, w io.Writer) (saved bool, err error) {
	var newest string
	var newestEnd raft.Log
	for _, path := range dirs {
		err := withStopped(path, func(a *Archives) error {
			end, err := a.lastEntry()
			if cmp.Or(cmp.Compare(end.Term, newestEnd.Term), cmp.Compare(end.Index, newestEnd.Index)) > 0 {
				newest = path
				newestEnd = end
			}
			return err
		})
		if err != nil {
			return false, err
		}
	}
	if newest == "" {
		return false, nil
	}
	err = withStopped(newest, func(a *Archives) error {
		m, end, err := a.survivor()
		if err != nil {
			return err
		}
		saved = m.ClusterID() != ""
		if saved {
			err = a.write(m, w)
		}
		return errors.Join(err, end())
	})
	return saved, err
}

// withStopped calls use with the Archives of a data directory, which have no Raft.
func withStopped(path string, use func(*Archives) error) error {
	cfg := Config{
		NodeID:  filepath.Base(path),
		Version: build.Version(),
		Clock:   clock.Boot{},
		Logger:  slog.New(slog.DiscardHandler),
	}
	dir, err := datadir.Open(datadir.Config{
		Path:    path,
		NodeID:  cfg.NodeID,
		Version: cfg.Version,
		Clock:   cfg.Clock,
		Logger:  cfg.Logger,
		Halt:    func(error) {}, // the call that fails returns it
	})
	if err == nil {
		cfg.Dir = dir
		err = errors.Join(use(&Archives{Config: cfg}), dir.Close())
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return nil
}

// lastEntry returns the index and term of the newest entry in the state or the log.
func (a *Archives) lastEntry() (entry raft.Log, err error) {
	entry.Index, entry.Term = a.Dir.State.Applied()
	last, err := a.Dir.Log.LastIndex()
	if err == nil && last > entry.Index {
		err = a.Dir.Log.GetLog(last, &entry)
	}
	return entry, err
}
