// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/snapshot"
)

// listing is the content of one store of one founder.
type listing struct {
	store   *backupstore.Store
	backups []backupstore.Backup
	// requested is true of --restore-from. The other stores only show how its lines continued.
	requested bool
	// single means that the location names one backup.
	single bool
	// missing is the error for a directory that does not exist, as on a node that never led.
	missing error
}

// listStores lists from.Location, the store around it if it names one backup, and backupTo.
// Either location may be empty.
func listStores(
	ctx context.Context,
	from backupstore.Config,
	backupTo string,
	log *slog.Logger,
) (all []listing, err error) {
	for _, location := range slices.Compact([]string{from.Location, backupTo}) {
		if location == "" {
			continue
		}
		cfg := from
		cfg.Location = location
		store, err := backupstore.Open(cfg)
		if err != nil {
			return nil, err
		}
		all = append(all, listing{store: store, requested: location == from.Location, single: store.Single()})
		if whole := store.Whole(); whole.String() != store.String() {
			all = append(all, listing{store: whole})
		}
	}
	for i := range all {
		l := &all[i]
		l.backups, err = l.store.List(ctx, "")
		if errors.Is(err, fs.ErrNotExist) && !backupstore.IsS3(l.store.String()) {
			l.missing = err
			err = nil
		} else if err == nil && l.requested {
			l.backups, err = withPlainArchives(l.backups, l.store.String(), log)
		}
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// withPlainArchives adds the files from "hactl snapshot save" if the location is a directory.
func withPlainArchives(all []backupstore.Backup, location string, log *slog.Logger) ([]backupstore.Backup, error) {
	entries, _ := os.ReadDir(location) // a bucket or a file has none, and List has reported other errors
	for _, e := range entries {
		name := e.Name()
		if strings.HasPrefix(name, ".") ||
			slices.ContainsFunc(all, func(b backupstore.Backup) bool {
				return b.Name == name || b.Name+".json" == name
			}) {
			continue
		}
		path := filepath.Join(location, name)
		stat, err := os.Stat(path)
		if err != nil || !stat.Mode().IsRegular() {
			continue
		}
		b, err := describe(path)
		if errors.Is(err, hastate.ErrInvalid) {
			log.Warn("skipping a file that is corrupt or not a backup", "file", path, "error", err)
			continue
		}
		if err != nil { // it may be the newest
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		b.Name = name
		b.Bytes = stat.Size()
		all = append(all, b)
	}
	return all, nil
}

// describe reads the header of a plain archive.
func describe(path string) (backupstore.Backup, error) {
	f, err := os.Open(path)
	if err != nil {
		return backupstore.Backup{}, err
	}
	defer func() { _ = f.Close() }() // only read from
	r, err := snapshot.NewReader(f)
	if err != nil {
		return backupstore.Backup{}, err
	}
	h := r.Header()
	return backupstore.Backup{
		Status:    backupstore.Unverified,
		ClusterID: h.GetClusterId(),
		Index:     h.GetIndex(),
		Created:   time.UnixMilli(h.GetCreatedUnixMs()),
		Summary:   h.GetSummary(),
	}, nil
}
