// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Status is what the store records about a backup. Only reading a backup proves that it is still
// good.
type Status string

// The statuses of a backup.
const (
	Good       Status = "good"       // read back and checked after the upload
	Incomplete Status = "incomplete" // being written, or interrupted
	Corrupt    Status = "corrupt"    // missing or changed since the upload
	Unverified Status = "unverified" // without a readable manifest, such as a file copied by hand
)

// Backup describes one backup. Its JSON form is the manifest.
type Backup struct {
	Name      string    `json:"name"`
	Status    Status    `json:"status"`
	ClusterID string    `json:"cluster_id"`
	Created   time.Time `json:"created"`
	// Current is the latest time at which the backup was intact and matched the cluster's state.
	Current   time.Time `json:"current,omitzero"`
	Index     uint64    `json:"index"`
	Revision  uint64    `json:"revision"`
	Encrypted bool      `json:"encrypted"`
	// Bytes and SHA256 are those of the stored object.
	Bytes  int64  `json:"bytes"`
	SHA256 string `json:"sha256,omitempty"`
	// Fingerprint is opaque to the store. Equal fingerprints mean that a new backup would add
	// nothing.
	Fingerprint string `json:"fingerprint,omitempty"`
	// Summary is nil below feature level 3.
	Summary *pb.BackupSummary `json:"summary,omitempty"`
}

const (
	namePrefix       = "hastate-"
	nameTime         = "20060102T150405.000Z"
	manifestSuffix   = ".json"
	maxManifestBytes = 64 << 10
)

// namePattern matches the time, cluster ID, log index, a random part and the extensions.
var namePattern = regexp.MustCompile(
	`^` + namePrefix + `(\d{8}T\d{6}\.\d{3}Z)-([\w.-]+)-(\d+)-[0-9a-f]{8}\.snap\.zst(\.age)?$`,
)

// parseName returns what a name says about a backup, or false for a foreign file.
func parseName(name string) (Backup, bool) {
	m := namePattern.FindStringSubmatch(name)
	if m == nil {
		return Backup{}, false
	}
	created, timeErr := time.Parse(nameTime, m[1])
	index, indexErr := strconv.ParseUint(m[3], 10, 64)
	return Backup{
		Name:      name,
		Status:    Unverified,
		Created:   created,
		ClusterID: m[2],
		Index:     index,
		Encrypted: m[4] != "",
	}, timeErr == nil && indexErr == nil
}

// List returns the backups of a cluster, or of all clusters if clusterID is empty, newest first.
// A missing directory or bucket is an error, not an empty store.
func (s *Store) List(ctx context.Context, clusterID string) ([]Backup, error) {
	switch o := s.objects.(type) {
	case remote:
		return o.backups(clusterID), nil
	case directory:
		if info := o.file(); info != nil {
			b, _ := parseName(info.Name())
			b.Name = info.Name()
			b.Status = Unverified
			b.Bytes = info.Size()
			return []Backup{b}, nil
		}
	}
	sizes, err := s.objects.list(ctx)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", s, err)
	}
	var list []Backup
	for object := range sizes {
		name, isManifest := strings.CutSuffix(object, manifestSuffix)
		size, stored := sizes[name]
		b, ok := parseName(name)
		otherCluster := clusterID != "" && b.ClusterID != clusterID
		otherName := s.only != "" && name != s.only
		if !ok || (isManifest && stored) || otherCluster || otherName {
			continue
		}
		if b, err = s.readManifest(ctx, b); err != nil {
			return nil, fmt.Errorf("%w of %s in %s: %w", ErrManifest, name, s, err)
		}
		switch {
		case b.Status == Good && !stored: // its upload ended after the listing, or it is being deleted
			b.Status = Incomplete
		case b.Status == Good && size != b.Bytes:
			b.Status = Corrupt
		}
		b.Bytes = size
		list = append(list, b)
	}
	SortNewestFirst(list)
	return list, nil
}

// Clusters returns the IDs of the clusters that have a backup. Unlike List, it reads no manifests.
func (s *Store) Clusters(ctx context.Context) (map[string]bool, error) {
	sizes, err := s.objects.list(ctx)
	ids := map[string]bool{}
	for name := range sizes {
		if b, ok := parseName(name); ok {
			ids[b.ClusterID] = true
		}
	}
	return ids, err
}

// SortNewestFirst orders clusters by time, and the backups of one cluster by log index, because
// clocks differ between leaders.
func SortNewestFirst(list []Backup) {
	slices.SortFunc(list, func(a, b Backup) int { return cmp.Compare(b.Name, a.Name) })
	byCluster := map[string][]Backup{}
	for _, b := range list {
		byCluster[b.ClusterID] = append(byCluster[b.ClusterID], b)
	}
	for _, own := range byCluster {
		slices.SortStableFunc(own, func(a, b Backup) int { return cmp.Compare(b.Index, a.Index) })
	}
	for i, b := range list {
		own := byCluster[b.ClusterID]
		byCluster[b.ClusterID] = own[1:]
		list[i] = own[0]
	}
}

// readManifest returns b unchanged if its manifest is missing or invalid.
func (s *Store) readManifest(ctx context.Context, b Backup) (Backup, error) {
	r, err := s.objects.get(ctx, b.Name+manifestSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return b, nil
	}
	if err != nil {
		return b, err
	}
	defer func() { _ = r.Close() }() // only read from
	text, err := io.ReadAll(io.LimitReader(r, maxManifestBytes))
	var m Backup
	if json.Unmarshal(text, &m) == nil &&
		m.Name == b.Name &&
		slices.Contains([]Status{Good, Incomplete, Corrupt}, m.Status) {
		b.Status = m.Status
		b.Current = m.Current
		b.Revision = m.Revision
		b.Bytes = m.Bytes
		b.SHA256 = m.SHA256
		b.Fingerprint = m.Fingerprint
		b.Summary = m.Summary
	}
	return b, err
}

// Record writes the manifest of a backup.
func (s *Store) Record(ctx context.Context, b Backup) error {
	text, err := json.MarshalIndent(b, "", "  ")
	if err == nil {
		err = s.objects.put(ctx, b.Name+manifestSuffix, bytes.NewReader(append(text, '\n')))
	}
	if err != nil {
		return fmt.Errorf("write a manifest to %s: %w", s, err)
	}
	return nil
}

// Delete removes a backup and what an interrupted upload of it left. The manifest goes last, so a
// failed Delete can be repeated.
func (s *Store) Delete(ctx context.Context, b Backup) (err error) {
	if _, ok := parseName(b.Name); !ok {
		return fmt.Errorf("%q is not a scheduled backup", b.Name)
	}
	if b.Status == Incomplete {
		err = s.objects.abort(ctx, b.Name)
	}
	if err == nil {
		err = s.objects.remove(ctx, b.Name)
	}
	if err == nil {
		err = s.objects.remove(ctx, b.Name+manifestSuffix)
	}
	if err != nil {
		return fmt.Errorf("delete %s from %s: %w", b.Name, s, err)
	}
	return nil
}
