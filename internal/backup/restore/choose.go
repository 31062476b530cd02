// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"cmp"
	"errors"
	"fmt"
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

// withPlainArchives adds the files from "hactl snapshot save" if the location is a directory.
func withPlainArchives(all []backupstore.Backup, location string, log *slog.Logger) ([]backupstore.Backup, error) {
	entries, _ := os.ReadDir(location) // a bucket or a file has none, and List has reported other errors
	for _, e := range entries {
		name := e.Name()
		if strings.HasPrefix(name, ".") || slices.ContainsFunc(all, func(b backupstore.Backup) bool { return b.Name == name || b.Name+".json" == name }) {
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
		} else if err != nil { // it may be the newest
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		b.Name, b.Bytes = name, stat.Size()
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
	return backupstore.Backup{Status: backupstore.Unverified, ClusterID: h.GetClusterId(), Index: h.GetIndex(), Created: time.UnixMilli(h.GetCreatedUnixMs())}, nil
}

// choose returns the backups of one cluster, newest first. Without a clusterID, that is the cluster
// that wrote last, provided that the others had stopped before it began, as its predecessors have.
func choose(all []backupstore.Backup, clusterID string) ([]backupstore.Backup, error) {
	all = slices.DeleteFunc(slices.Clone(all), func(b backupstore.Backup) bool { return b.Status == backupstore.Incomplete })
	if len(all) == 0 || len(all) == 1 && all[0].ClusterID == "" { // a single file may have any name
		return all, nil
	}
	byTime := func(a, b backupstore.Backup) int { return a.Created.Compare(b.Created) }
	chosen := cmp.Or(clusterID, slices.MaxFunc(all, byTime).ClusterID)
	own := slices.DeleteFunc(slices.Clone(all), func(b backupstore.Backup) bool { return b.ClusterID != chosen })
	if len(own) == 0 {
		return nil, fmt.Errorf("there is no backup of cluster %q: check --restore-cluster against 'hactl backup list'", chosen)
	}
	began := slices.MinFunc(own, byTime).Created
	for _, b := range all {
		if clusterID == "" && b.ClusterID != chosen && (b.Created.After(began) || b.Current.After(began)) {
			return nil, fmt.Errorf("clusters %q and %q wrote backups there at the same time: choose one with --restore-cluster", chosen, b.ClusterID)
		}
	}
	// Clocks differ between leaders, so the log index decides.
	slices.SortFunc(own, func(a, b backupstore.Backup) int { return cmp.Or(cmp.Compare(b.Index, a.Index), byTime(b, a)) })
	return own, nil
}

// maxIndex leaves room for leaps below 2^53, the limit of a JSON number. A higher index in a name is not genuine.
const maxIndex = 1 << 52

// highestIndex is the highest log index that any cluster is known to have reached.
func highestIndex(all []backupstore.Backup) (index uint64) {
	for _, b := range all {
		if b.Index < maxIndex {
			index = max(index, b.Index)
		}
	}
	return index
}
