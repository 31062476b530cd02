// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"fmt"
	"slices"
	"time"

	bolt "go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/state"
)

// batch is what one flush writes: a layer, the writers that changed, and the
// meta record that says which log entries are included.
type batch struct {
	layer *layer
	// before is what is known of the file's sessions.
	before *journal
	// journal is what this flush makes of it.
	journal *journal
	// entries of the index that the layer and the file refer to.
	entries entries
	clients map[uint64][]byte // nil bytes: removed.
	meta    meta
}

// All that an idle cluster changes are its renewed leases: they wait for maxIdle regular flushes,
// unless there are idleEntries of them. A start applies them again from the log.
const maxIdle, idleEntries = 15, 1000

// isIdle reports whether nothing but leases has changed since the last flush. What a client was
// told to be stored never waits longer than usual: a log that has lost its end is found out by what
// was flushed of it.
func (m *Machine) isIdle() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.Revision == m.flushedRevision && m.applied-m.flushed < idleEntries && m.onlyCursorsChanged()
}

// runFlusher writes the changes to the file when there are many, and from time
// to time. It is the only goroutine that flushes on its own account.
func (m *Machine) runFlusher() {
	tick := time.NewTicker(m.opts.FlushInterval)
	defer tick.Stop()
	for waited := 1; ; waited++ {
		select {
		case <-m.ctx.Done():
			return
		case <-tick.C:
			if waited < maxIdle && m.isIdle() {
				continue
			}
		case <-m.kick:
		}
		waited = 0
		if err := m.flushSlowly(); err != nil {
			return // Halted.
		}
	}
}

// flushBytes is how many bytes of changes are not to wait for the next regular flush. What a start
// applies again from the log, which is what was not flushed and what came meanwhile, does: the node
// is to serve first. mu is held.
func (m *Machine) flushBytes() int {
	if m.unwritten != nil && m.sealed == nil {
		return replayFactor * m.opts.FlushBytes
	}
	return m.opts.FlushBytes
}

func (m *Machine) wakeFlusher() { retry.Wake(m.kick) }

// Behind reports whether changes come faster than the disk takes them. Who leads is to propose no
// more than leases need then: with twice as much Apply stops until there is room, which can take
// longer than a lease.
func (m *Machine) Behind() bool { return m.behind.Load() }

// waitForFlusher makes Apply wait when changes come much faster than the disk
// takes them, so that memory stays bounded.
func (m *Machine) waitForFlusher() error {
	for {
		progress := m.progress.wait()
		m.mu.RLock()
		full := m.active.bytes >= stallFactor*m.opts.FlushBytes
		err := m.failed
		m.mu.RUnlock()
		if err != nil || !full {
			return err
		}
		m.wakeFlusher()
		select {
		case <-progress:
		case <-m.ctx.Done():
			return nil // Close flushes.
		}
	}
}

// flush writes everything applied so far to the file. When it returns nil the
// file includes it, on the disk.
func (m *Machine) flush() error {
	defer m.hurryUp()()
	return m.flushSlowly()
}

// hurryUp keeps flushes from pausing until end is called.
func (m *Machine) hurryUp() (end func()) {
	m.hurried.Add(1)
	m.hurry.wake()
	return func() { m.hurried.Add(-1) }
}

// flushSlowly is flush for somebody whom nobody waits for. An error that outlasts Options.Retry is
// fatal.
func (m *Machine) flushSlowly() error {
	m.flushing.Lock()
	defer m.flushing.Unlock()
	return m.flushLocked()
}

// flushLocked is flushSlowly for a caller that holds flushing.
func (m *Machine) flushLocked() error {
	b, err := m.seal()
	if err != nil || b == nil {
		return err
	}
	m.progress.wake() // Apply has room again.
	db, err := m.writable()
	var placed []placement
	if err == nil {
		before := b.meta
		err = m.opts.Retry(func() (err error) {
			// The blocks of a failed attempt are overwritten or removed, like those that a crash
			// leaves.
			b.meta = before
			*b.journal = *b.before
			placed, err = m.write(db, b)
			return err
		})
	}
	if errors.Is(err, ErrDamaged) {
		err = m.damaged(err)
	}
	if err != nil {
		return m.halt(fmt.Errorf("flush the state to %s: %w", m.opts.Path, err))
	}
	m.settle(b, placed)
	m.progress.wake()
	return nil
}

// settleStep is how many sessions are settled at a time, while nothing can be applied.
const settleStep = 2048

// settle makes the index say where the sessions are now that the file has a batch. Those who read
// meanwhile find them in the layer, or where they were: that is removed by the next flush.
func (m *Machine) settle(b *batch, placed []placement) {
	for step := range slices.Chunk(placed, settleStep) {
		m.mu.Lock()
		for _, p := range step { // None comes twice: an entry can be another one's by then.
			m.index.settle(p.n, b.layer.side, p.place)
		}
		m.mu.Unlock()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.index.names.wasteful() {
		m.index.compact()
	}
	m.decoded.Clear()
	m.sealed = nil
	m.journal = b.journal
	m.tally = b.meta.tally
	m.flushed = b.meta.applied
	m.flushedRevision = b.meta.revision
}

// flushTo returns when the file includes an entry that has been applied.
func (m *Machine) flushTo(index uint64) error {
	if m.Flushed() >= index {
		return nil
	}
	return m.flush()
}

// seal takes the active layer out of use. It returns nil if the file is up to
// date. flushing is held.
func (m *Machine) seal() (*batch, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failed != nil {
		return nil, m.failed
	}
	if m.applied == m.flushed && m.sweepBelow == 0 {
		return nil, nil
	}
	if err := m.endView(); err != nil {
		return nil, err
	}
	b := &batch{
		layer:   m.active,
		before:  m.journal,
		journal: &journal{},
		entries: m.index.entries,
		clients: make(map[uint64][]byte, len(m.state.ChangedClients)),
		meta: meta{
			applied:            m.applied,
			term:               m.term,
			revision:           m.state.Revision,
			age:                m.state.Age,
			clusterID:          m.state.ClusterID,
			configuration:      m.configuration,
			configurationIndex: m.configurationIndex,
			tally:              m.tally,
			version:            versionFor(m.state.Settings),
		},
	}
	*b.journal = *m.journal
	for n := range m.state.ChangedClients {
		b.clients[n] = nil
		if w := m.state.Clients[n]; w != nil {
			b.clients[n] = w.Encode()
		}
	}
	clear(m.state.ChangedClients)
	m.sealed = m.active
	m.active = newLayer(1 - m.active.side)
	m.active.sessions = make([]sessionChange, 0, len(m.sealed.sessions)) // The next one is like it.
	m.behind.Store(false)
	return b, nil
}

// write puts a batch into the file. The last transaction makes it count: bolt syncs the pages,
// then the root, so a power loss leaves the state before or the state after. Sessions go
// first, some at a time, so that the log, which is on the same disk, and those who apply do
// not wait for all of them. It returns where the sessions are that were written.
func (m *Machine) write(db *bolt.DB, b *batch) ([]placement, error) {
	w := &journalWriter{
		before: b.before, next: b.journal, tally: &b.meta.tally,
		index: m.index, lock: m.mu.RLocker(), entries: b.entries, others: map[uint32]uint32{}, sweepBelow: m.sweepBelow,
	}
	w.expect(b.layer)
	for next, last := 0, false; !last; {
		begun := time.Now()
		tx, err := db.Begin(true)
		if err != nil {
			return nil, err
		}
		w.in(tx)
		id := tx.ID()
		err = faultless(func() (err error) {
			if next, err = putSessions(w, b.layer, next, m.opts.flushStep); err != nil {
				return err
			}
			last = next == len(b.layer.sessions)
			if last {
				err = b.putRest(tx, w, m.opts.slack)
			} else {
				err = w.sweep(m.opts.slack, 0, 0)
			}
			if err != nil {
				return err
			}
			return m.opts.commit(db, tx)
		})
		if err != nil {
			_ = tx.Rollback() // unless commit has: to close the file waits for it
			return nil, finalIfVisible(db, id, err)
		}
		if !last {
			m.pause(flushRest * time.Since(begun))
		}
	}
	unmap(db) // A sweep goes through all of the file in time.
	return w.placed, nil
}

// finalIfVisible marks the error of a transaction as final if its meta page was written. bbolt then
// builds on that page although it may not be durable, and reuses the pages of the last one that is.
func finalIfVisible(db *bolt.DB, id int, err error) error {
	visible := true
	_ = db.View(func(tx *bolt.Tx) error {
		visible = tx.ID() >= id
		return nil
	}) // if it fails, assume the worst
	if visible || errors.Is(err, ErrDamaged) {
		return fsutil.Final(err)
	}
	return err
}

const (
	// flushRest is for how many times as long as it has written a flush pauses,
	flushRest = 2
	// maxPause at most.
	maxPause = 100 * time.Millisecond
)

// pause waits, but not when somebody waits for the flush, or changes come faster than it.
func (m *Machine) pause(d time.Duration) {
	hurry := m.hurry.wait()
	m.mu.RLock()
	late := m.active.bytes >= m.opts.FlushBytes
	m.mu.RUnlock()
	if late || m.hurried.Load() > 0 {
		return
	}
	select {
	case <-hurry:
	case <-time.After(min(d, maxPause)):
	}
}

// putSessions writes the sessions of a layer from a position on, some more than most bytes, and
// returns where to go on.
func putSessions(w *journalWriter, l *layer, from int, most int64) (next int, err error) {
	until := w.written + most
	for next = from; next < len(l.sessions) && w.written < until && err == nil; next++ {
		err = w.set(&w.placed[next], l.sessions[next].key, l.sessions[next].rec)
	}
	return next, err
}

// putRest writes all but the sessions, and makes the batch count.
func (b *batch) putRest(tx *bolt.Tx, w *journalWriter, slack int64) error {
	if err := w.clean(slack); err != nil {
		return err
	}
	b.meta.nextBlock = b.journal.next
	for t, c := range b.layer.tables {
		if state.Table(t) == state.TableSessions || len(c.byKey) == 0 {
			continue
		}
		bucket, err := tx.CreateBucketIfNotExists(bucketNames[t]) // The first write creates the cluster table.
		if err != nil {
			return err
		}
		c.ordered().Ascend(func(key string) bool {
			err = putRecord(&b.meta.tally, bucket, state.Table(t), key, c.byKey[key].rec)
			return err == nil
		})
		if err != nil {
			return err
		}
	}
	bucket := tx.Bucket(bucketClients)
	for n, rec := range b.clients {
		key := clientKey(n)
		if rec != nil {
			rec = sealed(tableClients, string(key), rec)
		}
		if err := b.meta.tally.put(bucket, key, rec); err != nil {
			return fmt.Errorf("write client %d: %w", n, err)
		}
	}
	return tx.Bucket(bucketMeta).Put(keyMeta, b.meta.encode())
}

// putRecord writes a record of another table; a nil rec deletes it.
func putRecord(in *tally, bucket *bolt.Bucket, t state.Table, key string, rec proto.Message) error {
	if rec == nil {
		return in.put(bucket, []byte(key), nil)
	}
	v, err := state.EncodeRecord(rec)
	if err != nil {
		return err
	}
	return in.put(bucket, []byte(key), sealed(t, key, v))
}
