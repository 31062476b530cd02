// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"fmt"
	"strings"

	bolt "go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// rebase turns the state of a backup into a state of the live cluster. Sessions, groups and models
// come from the backup, without what was purged since. The fleet's records, members, instances, the
// cluster ID and the leases stay as they are, and in a fleet, so does the version that each group
// requires. Rollouts are dropped, and the instances then load what their groups require. A backup
// knows nothing of the current leases, so none of them may look vacant or expired afterward.
type rebase struct {
	tx   *bolt.Tx
	live *view
	// meta of the state that is being made: applied is the log index of the
	// restore.
	meta meta
	// settings of the state that is being made; nil at feature level 1.
	settings *pb.ClusterSettings
	// wall is when the backup was written, for the history.
	wall int64
	// keepVersions makes each group require the version that it does in the live cluster.
	keepVersions bool
	// index finds the backup's sessions.
	index *index
	// removals are not undone.
	removals Removals
	// liveFleet has the live cluster's sessions of auth.FleetGroup.
	liveFleet []*pb.Session
}

func (r *rebase) run() error {
	if err := r.repeatRemovals(); err != nil {
		return err
	}
	// Numbers of writers are revisions: those of the backup may be in use by
	// other writers now, whose requests must not be taken for repetitions.
	if err := r.empty(bucketClients); err != nil {
		return err
	}
	// A rollout is about instances as they are: that of the backup is long over, and one that
	// is under way would go on to a model of which the restored state may know nothing.
	if err := r.empty(bucketNames[state.TableRollouts]); err != nil {
		return err
	}
	for _, t := range []state.Table{state.TableMembers, state.TableInstances} {
		if err := r.empty(bucketNames[t]); err != nil {
			return err
		}
		if err := r.copyLive(t, ""); err != nil {
			return err
		}
	}
	if err := r.cluster(); err != nil {
		return err
	}
	if err := r.groups(); err != nil {
		return err
	}
	return r.finish()
}

// finish drops the blocks of an unfinished flush, and writes the meta record.
func (r *rebase) finish() error {
	err := removeFrom(r.tx.Bucket(bucketNames[state.TableSessions]), r.meta.nextBlock)
	if err != nil {
		return err
	}
	r.meta.tally, err = tallyOf(r.tx)
	if err != nil {
		return fmt.Errorf("count the records: %w", err)
	}
	return r.tx.Bucket(bucketMeta).Put(keyMeta, r.meta.encode())
}

// cluster replaces the backup's settings and audit trail with the live ones, so that a restore
// cannot lower the feature level, undo a revocation or hide what happened since the backup.
func (r *rebase) cluster() error {
	name := bucketNames[state.TableCluster]
	if r.tx.Bucket(name) != nil {
		if err := r.tx.DeleteBucket(name); err != nil {
			return fmt.Errorf("delete bucket %s: %w", name, err)
		}
	}
	if r.settings == nil {
		return nil
	}
	if _, err := r.tx.CreateBucket(name); err != nil {
		return fmt.Errorf("create bucket %s: %w", name, err)
	}
	if err := r.copyLive(state.TableCluster, ""); err != nil {
		return err
	}
	return r.put(state.TableCluster, state.SettingsKey, state.SettingsRecord(r.settings))
}

func (r *rebase) empty(bucket []byte) error {
	if err := r.tx.DeleteBucket(bucket); err != nil {
		return fmt.Errorf("empty bucket %s: %w", bucket, err)
	}
	if _, err := r.tx.CreateBucket(bucket); err != nil {
		return fmt.Errorf("empty bucket %s: %w", bucket, err)
	}
	return nil
}

// each calls fn with the live records whose keys begin with prefix.
func (r *rebase) each(t state.Table, prefix string, fn func(key string, rec proto.Message) error) error {
	var bad error
	r.live.ascend(t, prefix, func(key string, load func() (proto.Message, error)) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		rec, err := load()
		if err == nil {
			err = fn(key, rec)
		}
		bad = err
		return err == nil
	})
	return bad
}

func (r *rebase) put(t state.Table, key string, rec proto.Message) error {
	var uncounted tally // run counts when all is done
	return putRecord(&uncounted, r.tx.Bucket(bucketNames[t]), t, key, rec)
}

func (r *rebase) copyLive(t state.Table, prefix string) error {
	return r.each(t, prefix, func(key string, rec proto.Message) error { return r.put(t, key, rec) })
}

// groups rewrites the groups of the backup and adds those that live on.
func (r *rebase) groups() error {
	live := map[string]*pb.Group{}
	var order []string
	var ttl uint32
	err := r.each(state.TableGroups, "", func(key string, rec proto.Message) error {
		g, _ := rec.(*pb.Group)
		live[key] = g
		order = append(order, key)
		ttl = max(ttl, g.GetTtlMs())
		return nil
	})
	if err != nil {
		return err
	}
	archived, err := r.archived()
	if err != nil {
		return err
	}
	inBackup := map[string]bool{}
	for _, a := range archived {
		inBackup[a.GetName()] = true
		if err := r.endPending(a); err != nil {
			return err
		}
		if r.keepVersions {
			a.DesiredModel = live[a.GetName()].GetDesiredModel()
			if err := r.keepRegistration(a); err != nil {
				return err
			}
		}
		err := r.put(state.TableGroups, a.GetName(), rebased(a, live[a.GetName()], r.meta, ttl, r.wall))
		if err != nil {
			return err
		}
	}
	for _, name := range order {
		if inBackup[name] {
			continue
		}
		keep, err := r.inUse(live[name])
		if err != nil {
			return err
		}
		if !keep {
			continue
		}
		if err := r.put(state.TableGroups, name, rebased(live[name], live[name], r.meta, ttl, r.wall)); err != nil {
			return err
		}
		if err := r.keepRegistration(live[name]); err != nil {
			return err
		}
		if err := r.copyLive(state.TableHistory, state.PairKey(name, "")); err != nil {
			return err
		}
	}
	return nil
}

// inUse reports whether a group that the backup does not have must stay: it has
// a holder, or instances.
func (r *rebase) inUse(g *pb.Group) (bool, error) {
	if g.GetPhase() != pb.GroupPhase_GROUP_PHASE_VACANT {
		return true, nil
	}
	used := false
	err := r.each(state.TableInstances, state.PairKey(g.GetName(), ""), func(string, proto.Message) error {
		used = true
		return nil
	})
	return used, err
}

// archived are the groups of the backup.
func (r *rebase) archived() ([]*pb.Group, error) {
	var out []*pb.Group
	err := r.tx.Bucket(bucketNames[state.TableGroups]).ForEach(func(k, v []byte) error {
		rec, err := decodeStored(state.TableGroups, string(k), v)
		if err != nil {
			return err
		}
		g, _ := rec.(*pb.Group)
		out = append(out, g)
		return nil
	})
	return out, err
}

// endPending ends the transition that was under way when the backup was written:
// nobody else will.
func (r *rebase) endPending(g *pb.Group) error {
	key := state.NumberKey(g.GetName(), g.GetTransitions())
	b := r.tx.Bucket(bucketNames[state.TableHistory]).Get([]byte(key))
	if b == nil {
		return nil
	}
	rec, err := decodeStored(state.TableHistory, key, b)
	if err != nil {
		return err
	}
	t, _ := rec.(*pb.Transition)
	if t.GetOutcome() != pb.TransitionOutcome_TRANSITION_OUTCOME_PENDING {
		return nil
	}
	t.Outcome = pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED
	t.EndedUnixMs = r.wall
	t.Detail = "a backup was restored"
	return r.put(state.TableHistory, key, t)
}

// restoredReason is why the leases of before a restore are not renewed.
const restoredReason = state.RestoredReason

// rebased is a group of the backup with the lease that the live cluster has
// given. live is nil if the live cluster does not know the group: then the
// backup's holder may still be running somewhere. Whoever may hold a lease is
// left in place, but cannot renew it: it is waited out from the restore on, for
// the longest lease that may be running.
func rebased(archived, live *pb.Group, at meta, ttl uint32, wall int64) *pb.Group {
	n := proto.CloneOf(archived)
	if live != nil {
		n.Phase = live.GetPhase()
		n.Holder = live.GetHolder()
		n.LastHolder = live.GetLastHolder()
		n.Nomination = live.GetNomination()
		n.ReleaseReason = live.GetReleaseReason()
		n.ReleasedUnixMs = live.GetReleasedUnixMs()
		n.ReleaseDetectMs = live.GetReleaseDetectMs()
		n.Epoch = live.GetEpoch()
		if n.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT {
			n.Epoch = max(n.GetEpoch(), archived.GetEpoch())
		}
	}
	n.TtlMs = max(archived.GetTtlMs(), live.GetTtlMs(), ttl)
	n.LastRenew = at.applied
	n.Revoked = n.GetPhase() != pb.GroupPhase_GROUP_PHASE_VACANT
	if n.GetRevoked() {
		n.ReleaseReason = restoredReason
		n.ReleasedUnixMs = wall
	}
	n.Revision = at.revision
	return n
}
