// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/storage/seglog"
)

// DefaultCacheBytes bounds the cache of the newest entries.
const DefaultCacheBytes = 16 << 20

// Fault breaks writes in tests. Before is called in every write, after it counts
// as running and before anything is written; it may block, as a stalled disk does.
// An error is treated like one of the disk.
type Fault interface {
	Before(op string) error
}

// The operations that a Fault sees.
const (
	OpStore  = "STORE"
	OpDelete = "DELETE"
	OpSet    = "SET"
)

// Options of a Store.
type Options struct {
	// Path of the file, or of the folder of segments. It is made if it does not exist;
	// the directory that it is in must exist.
	Path string
	// Kind of the log; empty is Bolt.
	Kind Kind
	// SegmentBytes is the size of new segments; 0 is the default of package seglog.
	SegmentBytes int64
	// AtOnce is how much of a log of segments Open reads at most, 0 the default of package seglog.
	// The rest is checked later.
	AtOnce int64
	// Clock that StoredAt and Stalled use; nil is the machine's CLOCK_BOOTTIME.
	Clock clock.Clock
	// CacheBytes bounds the cache of the newest entries; 0 is DefaultCacheBytes.
	CacheBytes int64
	Logger     *slog.Logger
	// Fault is for tests; nil breaks nothing.
	Fault Fault
	// Retry repeats failed writes, which count as running meanwhile. It may be nil.
	Retry *fsutil.Retrier
	// Halt is called once, after the first write that failed for good or when the log is found
	// damaged, on the goroutine that found it, which may be raft's main loop: it must not wait for
	// raft. It is to cut the node off from its peers at once: raft panics when it cannot store a
	// term, and this store takes no more writes.
	Halt func(error)
}

// Store is the Raft log and the stable store. All methods are safe for concurrent
// use.
type Store struct {
	path    string
	clock   clock.Clock
	logger  *slog.Logger
	fault   Fault
	retry   *fsutil.Retrier
	halt    func(error)
	halted  sync.Once
	running running
	disk    backend

	syncLatency prometheus.Histogram

	// writing is held for the whole of a write, so that the order of the writes on
	// disk is the order in which stored, times and tail change.
	writing tasks.IOMutex
	// vote is the term of a vote that waits for its candidate. Guarded by writing.
	vote []byte

	// failed is the error of the first failed write; it is never cleared.
	failed atomic.Pointer[error]

	mu sync.RWMutex
	// stored are the indexes on disk. Guarded by mu.
	stored seglog.IndexSet
	// times knows when entries were stored. Guarded by mu.
	times times
	// tail caches the newest entries. Guarded by mu.
	tail tail
	// volume knows how large the log is. Guarded by mu.
	volume volume
	// base is the index of this node's newest snapshot. Guarded by mu.
	base uint64
	// baseTerm is that snapshot's term. Guarded by mu.
	baseTerm uint64
	// joint is the entry at which a received snapshot meets a log that goes on above
	// it; 0 if there is none. Compaction leaves it. Guarded by mu.
	joint uint64
	// closed is set by Close. Guarded by mu.
	closed bool
	// writes counts the durable writes and their duration. Guarded by mu.
	writes Writes
	// recent are the durations of the newest writes, and lastWrite is when the newest began.
	// Guarded by mu.
	recent    [4]time.Duration
	lastWrite time.Time
}

var (
	_ raft.LogStore    = (*Store)(nil)
	_ raft.StableStore = (*Store)(nil)
)

// Open opens or makes the file, takes its lock and checks it. Every entry in it
// counts as stored now: nobody knows how much older it is.
func Open(opts Options) (*Store, error) {
	if opts.Path == "" {
		return nil, fmt.Errorf("%w: the log store needs a path", hastate.ErrInvalid)
	}
	s := &Store{
		path:        opts.Path,
		clock:       opts.Clock,
		logger:      opts.Logger,
		fault:       opts.Fault,
		retry:       opts.Retry,
		halt:        opts.Halt,
		syncLatency: newSyncLatency(),
	}
	if s.clock == nil {
		s.clock = clock.Boot{}
	}
	s.logger = cmp.Or(s.logger, slog.New(slog.DiscardHandler))
	s.tail.limit = opts.CacheBytes
	if s.tail.limit <= 0 {
		s.tail.limit = DefaultCacheBytes
	}
	s.times.max = maxSpans
	var err error
	s.disk, err = openBackend(opts, s.refuse)
	if err != nil {
		return nil, err
	}
	s.stored = s.disk.stored()
	size, err := s.disk.bytes()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("check the size of log %s: %w", opts.Path, err), s.disk.close())
	}
	s.volume.assume(s.stored, size)
	// Read last: a time before the check would be as safe, since the lease waits
	// count from it, but nothing is gained by an earlier one.
	s.times.reset(s.stored.Last(), s.clock.Now())
	s.logger.Info("log store opened", "path", s.path, "first", s.stored.First(), "last", s.stored.Last())
	return s, nil
}

// Path of the file, or of the folder of segments.
func (s *Store) Path() string { return s.path }

// Close waits for the running write and closes the file. Later calls do nothing.
func (s *Store) Close() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.mu.Lock()
	was := s.closed
	s.closed = true
	s.mu.Unlock()
	if was {
		return nil
	}
	if err := s.disk.close(); err != nil {
		return fmt.Errorf("close log %s: %w", s.path, err)
	}
	return nil
}

// FirstIndex returns the lowest stored index, 0 if there is none.
func (s *Store) FirstIndex() (uint64, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return 0, s.errClosed()
	}
	return s.stored.First(), nil
}

// LastIndex returns the highest stored index, 0 if there is none.
func (s *Store) LastIndex() (uint64, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return 0, s.errClosed()
	}
	return s.stored.Last(), nil
}

func (s *Store) errClosed() error {
	return fmt.Errorf("log store %s: %w", s.path, hastate.ErrClosed)
}

// GetLog reads an entry, from the cache if it is there. The data of the entry is
// shared and must not be changed. Reading goes on after a failed write: what was
// durable still is, and raft panics when it cannot read an entry it knows of.
func (s *Store) GetLog(index uint64, out *raft.Log) error {
	s.mu.RLock()
	closed := s.closed
	hit := s.tail.get(index, out)
	known := s.stored.Contains(index)
	s.mu.RUnlock()
	switch {
	case closed:
		return s.errClosed()
	case hit:
		return nil
	case !known:
		return raft.ErrLogNotFound // compared by ==, in raft
	}
	return s.read(index, out)
}

// unread is the data of a command that was not read. No machine can take it for an entry: 0 is no
// number of a field.
var unread = []byte{0}

// Outline is GetLog for somebody who looks for entries that are no commands: these come without
// what they say. It does not read a log of segments again, which Open, or the search for the entry,
// has done.
func (s *Store) Outline(index uint64, out *raft.Log) error {
	term, kind, err := s.disk.kind(index)
	if err != nil || kind != raft.LogCommand {
		return s.GetLog(index, out)
	}
	*out = raft.Log{Index: index, Term: term, Type: kind, Data: unread}
	return nil
}

// read gets an entry from the disk and checks it. One that cannot be read ends the node: a leader
// would try for ever to send it to those who lack it.
func (s *Store) read(index uint64, out *raft.Log) error {
	err := s.disk.read(index, out)
	if errors.Is(err, raft.ErrLogNotFound) {
		return raft.ErrLogNotFound // deleted since we looked
	}
	if err == nil {
		return nil
	}
	s.mu.RLock()
	closed := s.closed
	s.mu.RUnlock()
	if closed {
		return s.errClosed()
	}
	err = fmt.Errorf("read log entry %d of %s: %w", index, s.path, err)
	s.refuse(err)
	return err
}

// StoredAt returns an upper bound of the time at which this node first stored the
// entry that is at index now: the time of its StoreLogs, of the restart after it,
// or of the snapshot install that covered it, whichever is latest. An index that
// was never stored here counts as stored now. See times for why only an upper
// bound is safe.
func (s *Store) StoredAt(index uint64) clock.Instant {
	now := s.clock.Now()
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.times.at(index, now)
}

// SnapshotInstalled counts every entry up to index as stored now: this node has
// not seen when the entries that the snapshot stands for were proposed. It has to
// be called before the installed state can be seen, at a restart too if there is a
// snapshot, and with the index of the state, which may be above the snapshot's.
func (s *Store) SnapshotInstalled(index uint64) {
	now := s.clock.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.times.lift(index, now)
}

// Stalled is how long the oldest running write has been running, 0 if none is.
func (s *Store) Stalled() time.Duration { return s.running.oldest(s.clock) }

// Latency is the shortest duration of the last few writes, so one outlier does not count. It is 0
// if nothing was written for a minute.
func (s *Store) Latency() time.Duration {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if time.Since(s.lastWrite) > time.Minute {
		return 0
	}
	return slices.Min(s.recent[:])
}

// Writes counts durable writes.
type Writes struct {
	// Count of the writes that were made durable, and the sum, the longest and the
	// newest of their durations, waiting for the disk included.
	Count             uint64
	Total             time.Duration
	Max               time.Duration
	Last              time.Duration
	Entries, Removals uint64 // entries stored and deleted
}

// Stats of a store.
type Stats struct {
	First      uint64
	Last       uint64
	Entries    uint64
	CacheBytes int64
	Writes     Writes
}

// Stats returns the counters.
func (s *Store) Stats() Stats {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return Stats{
		First: s.stored.First(), Last: s.stored.Last(), Entries: s.stored.Count(),
		CacheBytes: s.tail.bytes, Writes: s.writes,
	}
}
