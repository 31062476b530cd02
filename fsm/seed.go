// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"io"
	"math"

	"github.com/hashicorp/raft"
	bolt "go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// SeedTerm is the Raft term of a state that WriteSeed has made.
const SeedTerm = 1

// Seed describes a new cluster that begins from a backup.
type Seed struct {
	// First is what the cluster's first command would have been. Its level must be 2 or higher.
	First  *pb.InitCluster
	Voters raft.Configuration
	// Index is the log index of the state. It must be above the backup's.
	Index uint64
	// Ancestors are added to those of the backup.
	Ancestors []*pb.Ancestor
	// Audit is added to the backup's audit trail.
	Audit []*pb.AuditEntry
	// Removals are those of later backups.
	Removals Removals
}

// WriteSeed writes the first state of a new cluster to a file, and returns its revision and
// settings. r gives the state of a backup, and h is the header of its archive.
//
// Unlike a restore into a running cluster, it keeps the backup's role enforcement and audit trail,
// and raises the epoch of every group to Index at once.
func WriteSeed(
	path string,
	r io.Reader,
	h *pb.ArchiveHeader,
	s Seed,
) (revision uint64, settings *pb.ClusterSettings, err error) {
	if err := writeAside(r, h, path); err != nil {
		return 0, nil, err
	}
	found, err := examineFile(path, math.MaxInt64)
	if err == nil {
		err = checkHeader(h, found.meta)
	}
	if err == nil {
		err = feature.Require(s.First.GetFeatureLevel(), max(feature.Level2, state.FeatureLevel(found.settings)),
			"restoring this archive")
	}
	if err != nil {
		return 0, nil, err
	}
	settings = &pb.ClusterSettings{FeatureLevel: s.First.GetFeatureLevel()}
	if found.settings != nil {
		proto.Merge(settings, found.settings)
		settings.FeatureLevel = s.First.GetFeatureLevel()
	}
	settings = state.WithAncestors(settings, s.Ancestors...)
	m := found.meta
	m.revision += s.Index - min(m.applied, s.Index) + 1 // as in rebaseFile
	m.clusterID = s.First.GetClusterId()
	m.applied = s.Index
	m.term = SeedTerm
	m.version = versionFor(settings)
	m.configuration = raft.EncodeConfiguration(s.Voters)
	m.configurationIndex = s.Index
	db, err := openFile(path, nil)
	if err != nil {
		return 0, nil, err
	}
	first := rebase{meta: m, settings: settings, wall: h.GetCreatedUnixMs(), index: found.index, removals: s.Removals}
	err = db.Update(func(tx *bolt.Tx) error {
		first.tx = tx
		return first.seed(s.Audit)
	})
	if err = errors.Join(err, db.Close()); err == nil {
		_, err = inspectFile(path, math.MaxInt64) // Raft could not undo a snapshot that fails later
	}
	return m.revision, first.settings, err
}

// seed is run for a cluster that has no state of its own.
func (r *rebase) seed(audit []*pb.AuditEntry) error {
	for _, name := range [][]byte{
		bucketClients, bucketNames[state.TableRollouts], bucketNames[state.TableMembers],
		bucketNames[state.TableInstances],
	} {
		if err := r.empty(name); err != nil {
			return err
		}
	}
	if err := r.repeatRemovals(); err != nil {
		return err
	}
	if err := r.putSettings(); err != nil {
		return err
	}
	if err := r.appendAudit(audit); err != nil {
		return err
	}
	groups, err := r.archived()
	if err != nil {
		return err
	}
	for _, archived := range groups {
		g := rebased(archived, nil, r.meta, 0, r.wall)
		g.Epoch = r.meta.applied // the old cluster may have granted later epochs than the backup's
		if err := errors.Join(r.endPending(archived), r.put(state.TableGroups, g.GetName(), g)); err != nil {
			return err
		}
	}
	return r.finish()
}

func (r *rebase) putSettings() error {
	if _, err := r.tx.CreateBucketIfNotExists(bucketNames[state.TableCluster]); err != nil {
		return err
	}
	return r.put(state.TableCluster, state.SettingsKey, state.SettingsRecord(r.settings))
}

func (r *rebase) appendAudit(entries []*pb.AuditEntry) (err error) {
	bucket := r.tx.Bucket(bucketNames[state.TableCluster])
	var last *pb.ClusterRecord
	if stored := bucket.Get([]byte(state.LastAuditKey)); stored != nil {
		rec, err := decodeStored(state.TableCluster, state.LastAuditKey, stored)
		if err != nil {
			return err
		}
		last, _ = rec.(*pb.ClusterRecord)
	}
	state.AuditRecords(last.GetLastAudit(), r.wall, entries, func(key string, rec *pb.ClusterRecord) {
		if rec == nil {
			err = errors.Join(err, bucket.Delete([]byte(key)))
		} else {
			err = errors.Join(err, r.put(state.TableCluster, key, rec))
		}
	})
	return err
}
