// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Defaults of Options.
const (
	DefaultFlushBytes    = 32 << 20
	DefaultFlushInterval = 2 * time.Second
	DefaultRingEvents    = 64 << 10
	DefaultRingBytes     = 32 << 20
)

// quickBytes: of a larger state file a start reads only what it needs, and the rest when the node
// serves. Some hundredths of a second are not worth it.
const quickBytes = 64 << 20

// flushStep keeps the transactions of a flush, but the last, within some hundredths of a second.
const flushStep = 2 << 20

// stallFactor: when the active layer has this many times FlushBytes and a flush
// is still running, Apply waits for it.
const stallFactor = 4

// lagFactor: with this many times FlushBytes in the active layer Behind says so.
const lagFactor = 2

// replayFactor times FlushBytes do not wake the flusher before the first flush after a start.
const replayFactor = 3

// Options of Open.
type Options struct {
	// Path of the state file. Its directory must exist.
	Path string
	// Clock is what an Expiry counts on if it is given none; nil: clock.Boot. The
	// Machine itself reads no clock.
	Clock  clock.Clock
	Logger *slog.Logger
	// Halt is called when the node must not go on: the log has a command that
	// this program does not know, or the state file failed. It should end the
	// process; if it returns, the Machine does nothing any more. nil: panic.
	Halt func(error)
	// Retry runs the write of a flush, and may repeat it when the disk fails. nil: it runs once.
	Retry func(write func() error) error

	// FlushBytes and FlushInterval: changes are written to the file when there
	// are so many bytes of them, or after so long. Renewed leases alone wait longer.
	FlushBytes    int
	FlushInterval time.Duration
	// RingEvents and RingBytes bound what is kept for watchers.
	RingEvents int
	RingBytes  int

	// commit stands in for bolt's Commit in tests.
	commit func(*bolt.DB, *bolt.Tx) error
	// slack is journalSlack. Tests lower it, and the following fields.
	slack int64
	// flushStep is how many bytes of sessions one transaction writes.
	flushStep int64
	// quickBytes is the constant of that name.
	quickBytes int64
	// shrinkBytes is the constant of that name.
	shrinkBytes int64
}

func (o *Options) fill() error {
	if o.Path == "" {
		return fmt.Errorf("open state: %w: no path is given", hastate.ErrInvalid)
	}
	if o.FlushBytes < 0 || o.FlushInterval < 0 || o.RingEvents < 0 || o.RingBytes < 0 {
		return fmt.Errorf("open state: %w: a size or interval is negative", hastate.ErrInvalid)
	}
	if o.Clock == nil {
		o.Clock = clock.Boot{}
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if o.Halt == nil {
		o.Halt = func(err error) { panic(err) }
	}
	if o.Retry == nil {
		o.Retry = func(write func() error) error { return write() }
	}
	if o.commit == nil {
		o.commit = func(_ *bolt.DB, tx *bolt.Tx) error { return tx.Commit() }
	}
	o.slack = cmp.Or(o.slack, journalSlack)
	o.flushStep = cmp.Or(o.flushStep, flushStep)
	o.quickBytes = cmp.Or(o.quickBytes, quickBytes)
	o.shrinkBytes = cmp.Or(o.shrinkBytes, shrinkBytes)
	o.FlushBytes = cmp.Or(o.FlushBytes, DefaultFlushBytes)
	o.FlushInterval = cmp.Or(o.FlushInterval, DefaultFlushInterval)
	o.RingEvents = cmp.Or(o.RingEvents, DefaultRingEvents)
	o.RingBytes = cmp.Or(o.RingBytes, DefaultRingBytes)
	return nil
}

// Machine is the replicated state machine of one node. Raft calls Apply,
// ApplyBatch, Snapshot and Restore from one goroutine; all other methods may be
// called from any.
type Machine struct {
	opts Options
	ring *ring

	// ctx ends when Close begins. Close waits for tasks: the flusher, and the
	// closing of files that were replaced.
	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup
	close  sync.Once
	// closeErr is written once, by the first Close.
	closeErr error

	// kick wakes the flusher early. It has room for one.
	kick chan struct{}

	// flushing is held while the state file is written or replaced. It is taken
	// before mu.
	flushing sync.Mutex
	// sweepBelow is set for a flush that EraseDeleted runs: see journalWriter.sweepBelow. flushing
	// guards it.
	sweepBelow uint64
	// hurried counts those who wait for a flush. hurry is told of each.
	hurried atomic.Int32
	hurry   broadcast

	// mu guards all fields below. It is held for writing while one log entry is
	// applied.
	mu sync.RWMutex
	db *bolt.DB
	// streamed is the file of db, for streams. It stays open: a node whose folder was removed can
	// still be backed up.
	streamed *os.File
	// unwritten is set until the first flush: db can be read only, and this is its file for the one
	// who writes.
	unwritten *os.File
	active    *layer
	sealed    *layer // nil unless a flush is under way.
	journal   *journal
	state     *state.State
	index     *index // Finds every session of state.
	applied   uint64 // All entries up to here that concern the state are in it; set by reach.
	term      uint64 // Term of that entry.
	flushed   uint64 // The file includes all entries up to here.
	// flushedRevision is that of the state then.
	flushedRevision uint64
	tally           tally // Of the records of the file.
	// unchecked: the file is that of the start, and scrub looks through it.
	unchecked bool
	restores  uint64 // How often the state was replaced by another one.
	// configuration is raft's, encoded; its entry has configurationIndex.
	configuration      []byte
	configurationIndex uint64
	// applyTx is the read transaction of the entry that is being applied.
	applyTx *bolt.Tx
	expiry  *Expiry
	residue *Residue
	failed  error // Why the Machine was halted, or nil.

	// reached is applied and term for those who cannot wait for mu.
	reached atomic.Pointer[position]
	// settings is state.settings for readers that take no lock.
	settings atomic.Pointer[pb.ClusterSettings]
	// decoded has the groups, instances and rollouts that were read from the file, by recordKey:
	// each question for a primary needs them. It is added to with mu held for reading, and cleared
	// with mu held when the file has others: until then the sealed layer hides those.
	decoded sync.Map
	// lastConfiguration is the latest result of Configuration.
	lastConfiguration atomic.Pointer[decodedConfiguration]
	// checkpoint is the one that is expected, or nil.
	checkpoint atomic.Pointer[Checkpoint]
	// behind is what Behind says.
	behind atomic.Bool
	// fileView is for those who hold mu for reading. viewing is held by the one who makes it.
	fileView atomic.Pointer[fileView]
	viewing  sync.Mutex

	changed         broadcast // A group, instance or member changed, or was renewed.
	progress        broadcast // applied, flushed or failed changed.
	settingsChanged broadcast
	// changedIn is for those who wait for one group.
	changedIn groupChanges
}

var (
	_ raft.BatchingFSM        = (*Machine)(nil)
	_ raft.ConfigurationStore = (*Machine)(nil)
)

// Open opens the state file, or makes an empty one, and starts the flusher.
func Open(opts Options) (*Machine, error) {
	if err := opts.fill(); err != nil {
		return nil, err
	}
	if info, err := os.Stat(filepath.Dir(opts.Path)); err != nil {
		return nil, fmt.Errorf("open state: %w", err)
	} else if !info.IsDir() {
		return nil, fmt.Errorf("open state: %w: %s is not a directory", hastate.ErrInvalid, filepath.Dir(opts.Path))
	}
	_, err := os.Stat(opts.Path)
	if errors.Is(err, fs.ErrNotExist) {
		err = createFile(opts.Path)
	}
	if err != nil {
		return nil, fmt.Errorf("open state: %w", err)
	}
	suspect, err := isSuspect(opts.Path)
	if err != nil {
		return nil, fmt.Errorf("open state: %w", err)
	}
	if suspect {
		opts.quickBytes = math.MaxInt64
	}
	begun := time.Now()
	found, err := examineFile(opts.Path, opts.quickBytes)
	if err != nil {
		return nil, err
	}
	if err := shrinkFile(opts.Path, found.journal.bytes, opts.shrinkBytes); err != nil {
		opts.Logger.Warn("cannot reclaim free space in the state file", "error", err)
	}
	file, err := openToRead(opts.Path)
	if err != nil {
		return nil, err
	}
	// Only the holder of the file's lock may remove what a restore left behind.
	err = errors.Join(
		removeStale(restorePath(opts.Path)),
		removeStale(newPath(restorePath(opts.Path))),
		removeStale(suspectPath(opts.Path)),
		removeStale(rehearsalPath(opts.Path)),
		removeStale(newPath(rehearsalPath(opts.Path))),
	)
	if err != nil {
		return nil, errors.Join(err, file.db.Close(), file.file.Close())
	}
	streamed, err := os.Open(opts.Path)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open state: %w", err), file.db.Close(), file.file.Close())
	}
	m := &Machine{
		opts:      opts,
		streamed:  streamed,
		unwritten: file.file,
		kick:      make(chan struct{}, 1),
		ring:      newRing(opts.RingEvents, opts.RingBytes),
	}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.adopt(file.db, found)
	m.ring.reset(m.state.Revision)
	m.tasks.Go(m.runFlusher)
	if found.unchecked > 0 {
		rest := min(scrubRest*time.Since(begun), maxFirstRest)
		m.tasks.Go(func() { m.scrub(found.unchecked, rest) })
	}
	return m, nil
}

// position is an entry of the log.
type position struct{ index, term uint64 }

// reach notes up to which entry the state is. mu is held, or m is new.
func (m *Machine) reach(index, term uint64) {
	m.applied = index
	m.term = term
	m.reached.Store(&position{index, term})
}

// adopt makes the contents of a file the state. m.mu is held, or m is new.
func (m *Machine) adopt(db *bolt.DB, c contents) {
	m.db = db
	m.active = newLayer(0)
	m.sealed = nil
	m.behind.Store(false)
	m.state = state.New(store{m})
	m.state.ClusterID = c.meta.clusterID
	m.state.Revision = c.meta.revision
	m.state.Age = c.meta.age
	m.state.Counts = c.counts
	m.index = c.index
	m.state.Clients = c.clients
	m.state.AnsweredBytes = c.answeredBytes
	m.state.Settings = c.settings
	m.publishSettings()
	m.reach(c.meta.applied, c.meta.term)
	m.residue = newResidue(c.meta.applied)
	m.flushed = c.meta.applied
	m.flushedRevision = c.meta.revision
	m.configuration = c.meta.configuration
	m.configurationIndex = c.meta.configurationIndex
	m.tally = c.meta.tally
	m.journal = &c.journal
	m.unchecked = c.unchecked > 0
}

// Close flushes and closes. The streams that were begun must be closed first.
func (m *Machine) Close() error {
	m.close.Do(func() {
		m.cancel()
		m.progress.wake()
		m.ring.close()
		err := m.flush()
		if errors.Is(err, ErrDiverged) {
			err = nil // the log has what was not flushed
		}
		m.tasks.Wait()
		m.flushing.Lock()
		defer m.flushing.Unlock()
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.failed == nil {
			m.failed = fmt.Errorf("state machine: %w", hastate.ErrClosed)
		}
		m.changed.wake()
		m.changedIn.wakeAll()
		m.closeErr = errors.Join(err, m.endView(), m.db.Close(), m.streamed.Close())
		if m.unwritten != nil {
			m.closeErr = errors.Join(m.closeErr, m.unwritten.Close())
		}
	})
	return m.closeErr
}

// halt stops the Machine for good. It must not be called with mu held.
func (m *Machine) halt(err error) error {
	m.mu.Lock()
	return m.haltAndUnlock(err)
}

// haltAndUnlock is halt for a caller that holds mu.
func (m *Machine) haltAndUnlock(err error) error {
	first := m.failed == nil
	if first {
		m.failed = err
	}
	m.mu.Unlock()
	m.progress.wake()
	if first {
		m.opts.Logger.Error("state machine stopped", "error", err)
		m.opts.Halt(err)
	}
	return err
}

// broadcast tells any number of waiters that something has happened.
type broadcast struct {
	mu sync.Mutex
	// ch is closed by the next wake; nil if nobody waits.
	ch chan struct{}
}

// wait returns a channel that the next wake closes. Get it, then look, then
// wait on it.
func (b *broadcast) wait() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ch == nil {
		b.ch = make(chan struct{})
	}
	return b.ch
}

func (b *broadcast) wake() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ch != nil {
		close(b.ch)
		b.ch = nil
	}
}
