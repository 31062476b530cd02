// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Applied is the newest log entry that is in the state, and its term. Entries that Raft keeps to
// itself (no-ops, barriers) do not count.
// It does not wait for an entry that is being applied: who canvasses a candidate, or asks for its
// vote, has no time for that.
func (m *Machine) Applied() (index, term uint64) {
	at := m.reached.Load()
	return at.index, at.term
}

// Flushed is the newest log entry that is in the state file, on the disk.
func (m *Machine) Flushed() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.flushed
}

// WaitApplied returns when an entry is in the state. The entry must be one that
// Raft gives to state machines: a command or a configuration.
func (m *Machine) WaitApplied(ctx context.Context, index uint64) error {
	for {
		progress := m.progress.wait()
		m.mu.RLock()
		applied := m.applied
		failed := m.failed
		m.mu.RUnlock()
		switch {
		case applied >= index:
			return nil
		case failed != nil:
			return fmt.Errorf("wait for log entry %d: %w", index, failed)
		}
		select {
		case <-progress:
		case <-m.ctx.Done():
			return fmt.Errorf("wait for log entry %d: %w", index, hastate.ErrClosed)
		case <-ctx.Done():
			return fmt.Errorf("wait for log entry %d: %w", index, context.Cause(ctx))
		}
	}
}

// Revision is the number of the newest change.
func (m *Machine) Revision() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.Revision
}

// ClusterID is empty until the cluster was initialised.
func (m *Machine) ClusterID() string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.ClusterID
}

// Changed returns a channel that is closed at the next change of a group, an
// instance, a member, the settings or the configuration, renewals of leases included. Get it
// before you look.
func (m *Machine) Changed() <-chan struct{} { return m.changed.wait() }

// read calls fn with the state as it is now, but for the sessions. Nothing is applied meanwhile: fn
// must be short.
func (m *Machine) read(fn func(v *view) error) (err error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.failed != nil {
		return m.failed
	}
	tx, err := m.db.Begin(false)
	if err != nil {
		return fmt.Errorf("read the state file: %w", err)
	}
	defer func() { err = errors.Join(err, tx.Rollback()) }()
	v := view{layers: []*layer{m.active}, tx: tx}
	if m.sealed != nil {
		v.layers = append(v.layers, m.sealed)
	}
	return faultless(func() error { return fn(&v) })
}

// arrangeStep is how many sessions are put into order at a time, while nothing can be applied.
const arrangeStep = 512

// inOrder calls fn with mu held and the index in order. Nothing is applied meanwhile, and perhaps
// nothing read: fn must not wait for the disk.
func (m *Machine) inOrder(fn func()) {
	m.mu.RLock()
	if m.index.arranged() {
		defer m.mu.RUnlock()
		fn()
		return
	}
	m.mu.RUnlock()
	step := arrangeStep
	left := math.MaxInt
	for {
		m.mu.Lock()
		fresh := len(m.index.fresh)
		if fresh >= left {
			step *= 2 // Others create them faster.
		}
		left = fresh
		m.index.arrange(step)
		if m.index.arranged() {
			defer m.mu.Unlock() // Not again without: there may be more by then.
			fn()
			return
		}
		m.mu.Unlock()
	}
}

// aboveFile looks for a record that was changed lately. known: it is rec, nil if it was
// deleted. mu is held.
func (m *Machine) aboveFile(t state.Table, key string) (rec proto.Message, known bool) {
	if c, found := m.active.tables[t].byKey[key]; found {
		return c.rec, true
	}
	if m.sealed == nil {
		return nil, false
	}
	c, found := m.sealed.tables[t].byKey[key]
	return c.rec, found
}

// sessionAboveFile is aboveFile for a session.
func (m *Machine) sessionAboveFile(e *entry) (x *pb.Session, known bool) {
	if x, known = m.active.session(e); known || m.sealed == nil {
		return x, known
	}
	return m.sealed.session(e)
}

// inFile returns nil if there is no such record.
func inFile(tx *bolt.Tx, t state.Table, key string) (rec proto.Message, err error) {
	err = faultless(func() (err error) {
		bucket := tx.Bucket(bucketNames[t])
		if bucket == nil && t == state.TableCluster {
			return nil
		}
		if stored := bucket.Get([]byte(key)); stored != nil {
			rec, err = decodeStored(t, key, stored)
		}
		return err
	})
	return rec, err
}

// record reads one record of another table than the sessions, nil if there is none. The file is
// asked only for what was not changed lately.
func (m *Machine) record(t state.Table, key string) (rec proto.Message, err error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.failed != nil {
		return nil, m.failed
	}
	if rec, known := m.aboveFile(t, key); known {
		return rec, nil
	}
	if rec, known := m.decoded.Load(recordKey{t, key}); known {
		message, _ := rec.(proto.Message) // nil for a group without a rollout
		return message, nil
	}
	tx, err := m.db.Begin(false)
	if err != nil {
		return nil, fmt.Errorf("read the state file: %w", err)
	}
	defer func() { err = errors.Join(err, tx.Rollback()) }()
	rec, err = inFile(tx, t, key)
	cached := rec != nil && (t == state.TableGroups || t == state.TableInstances)
	if t == state.TableRollouts && err == nil {
		group, _ := inFile(tx, state.TableGroups, key)
		cached = group != nil // callers may name any number of other groups
	}
	if cached && err == nil {
		m.decoded.Store(recordKey{t, key}, rec)
	}
	return rec, err
}

type recordKey struct {
	table state.Table
	key   string
}

// sessionRevision returns that of the session of a key, 0 if there is none. It does not read the
// session.
func (m *Machine) sessionRevision(key string) (uint64, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.failed != nil {
		return 0, m.failed
	}
	n := m.index.find(key)
	if n == 0 {
		return 0, nil
	}
	return m.index.at(n).revision, nil
}

// snapshotView returns a state that stays as it is now while others go on. end
// must be called. also is called with it at the same point of the log: it has no index of the
// sessions unless that adds one.
func (m *Machine) snapshotView(also func(*view)) (v *view, end func() error, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failed != nil {
		return nil, nil, m.failed
	}
	tx, err := m.db.Begin(false)
	if err != nil {
		return nil, nil, fmt.Errorf("read the state file: %w", err)
	}
	v = &view{layers: []*layer{m.active.copy()}, tx: tx}
	if m.sealed != nil {
		v.layers = append(v.layers, m.sealed)
	}
	also(v)
	return v, tx.Rollback, nil
}

// one reads a record of the small tables. A state file that cannot be read
// halts the node.
func one[M proto.Message](m *Machine, t state.Table, key string) (rec M, found bool) {
	r, err := m.record(t, key)
	if err == nil && r != nil {
		rec, found = r.(M)
	}
	m.haltOn(err)
	return rec, found
}

// many reads all records of a table whose keys begin with prefix.
func many[M proto.Message](m *Machine, t state.Table, prefix string) []M {
	var out []M
	err := m.read(func(v *view) (err error) {
		out, err = records[M](v, t, prefix)
		return err
	})
	m.haltOn(err)
	return out
}

func records[M proto.Message](v *view, t state.Table, prefix string) (out []M, bad error) {
	v.ascend(t, prefix, func(key string, load func() (proto.Message, error)) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		r, err := load()
		if err != nil {
			bad = err
			return false
		}
		out = append(out, r.(M))
		return true
	})
	return out, bad
}

// haltOn halts the node for an error that is not the end of the Machine itself.
func (m *Machine) haltOn(err error) {
	if err == nil || errors.Is(err, bolterrors.ErrDatabaseNotOpen) {
		return
	}
	m.mu.RLock()
	failed := m.failed
	m.mu.RUnlock()
	if failed == nil {
		_ = m.halt(m.damaged(err))
	}
}

// prefixOf selects the records of one name; all if it is empty.
func prefixOf(name string) string {
	if name == "" {
		return ""
	}
	return state.PairKey(name, "")
}

// Group returns a group by name.
func (m *Machine) Group(name string) (*pb.Group, bool) {
	return one[*pb.Group](m, state.TableGroups, name)
}

// Groups returns all groups in order of name.
func (m *Machine) Groups() []*pb.Group { return many[*pb.Group](m, state.TableGroups, "") }

// GroupsAt is Groups and the revision of the state that they were read from.
func (m *Machine) GroupsAt() (groups []*pb.Group, revision uint64) {
	err := m.read(func(v *view) (err error) {
		revision = m.state.Revision
		groups, err = records[*pb.Group](v, state.TableGroups, "")
		return err
	})
	m.haltOn(err)
	return groups, revision
}

// Instances returns the instances of a group, or all if the name is empty.
func (m *Machine) Instances(group string) []*pb.Instance {
	m.mu.RLock()
	cached, _ := m.decoded.Load(group)
	list, ok := cached.(instanceList)
	ok = ok && list.applied == m.applied && m.failed == nil
	m.mu.RUnlock()
	if !ok {
		list = instanceList{}
		m.haltOn(m.read(func(v *view) (err error) {
			list.applied = m.applied
			list.all, err = records[*pb.Instance](v, state.TableInstances, prefixOf(group))
			if err == nil && list.all != nil {
				m.decoded.Store(group, list)
			}
			return err
		}))
	}
	return slices.Clone(list.all)
}

// instanceList is in Machine.decoded under its group's name, because a gate lists the instances
// several times per request.
type instanceList struct {
	applied uint64
	all     []*pb.Instance
}

// Instance returns that of a group beside a node.
func (m *Machine) Instance(group, node string) (*pb.Instance, bool) {
	return one[*pb.Instance](m, state.TableInstances, state.PairKey(group, node))
}

// History returns transitions of a group, newest first, at most limit; 0: all
// that are kept.
func (m *Machine) History(group string, limit int) []*pb.Transition {
	all := many[*pb.Transition](m, state.TableHistory, prefixOf(group))
	if limit <= 0 {
		limit = math.MaxInt
	}
	var out []*pb.Transition
	for i := len(all) - 1; i >= 0 && len(out) < limit; i-- {
		out = append(out, all[i])
	}
	return out
}

// Model returns one version of a model.
func (m *Machine) Model(name, version string) (*pb.ModelVersion, bool) {
	return one[*pb.ModelVersion](m, state.TableModels, state.PairKey(name, version))
}

// ModelByAlias returns the version that an alias points to.
func (m *Machine) ModelByAlias(name, alias string) (*pb.ModelVersion, bool) {
	a, found := one[*pb.ModelAlias](m, state.TableAliases, state.PairKey(name, alias))
	if !found {
		return nil, false
	}
	return m.Model(name, a.GetVersion())
}

// Models returns the versions and aliases of a model, or of all if the name is
// empty.
func (m *Machine) Models(name string) ([]*pb.ModelVersion, []*pb.ModelAlias) {
	return many[*pb.ModelVersion](
		m,
		state.TableModels,
		prefixOf(name),
	), many[*pb.ModelAlias](m, state.TableAliases, prefixOf(name))
}

// Rollout returns the newest rollout of a group.
func (m *Machine) Rollout(group string) (*pb.Rollout, bool) {
	return one[*pb.Rollout](m, state.TableRollouts, group)
}

// Rollouts returns the newest rollout of each group that had one, in order of group.
func (m *Machine) Rollouts() []*pb.Rollout { return many[*pb.Rollout](m, state.TableRollouts, "") }

// Members returns the members in order of node id.
func (m *Machine) Members() []*pb.Member { return many[*pb.Member](m, state.TableMembers, "") }

// Records counts the records of the state: sessions, groups, instances, models
// and so on.
func (m *Machine) Records() int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	n := 0
	for _, rows := range m.state.Counts.Tables {
		n += rows
	}
	return n
}
