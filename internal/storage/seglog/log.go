// SPDX-License-Identifier: Apache-2.0

package seglog

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/base/fsutil"
)

const (
	// DefaultSegmentBytes is the size of a new file.
	DefaultSegmentBytes = 16 << 20
	// DefaultSpares: a busy log is compacted by many segments at once. To make their files
	// anew would take the disk as much time as what is written to them.
	DefaultSpares = 16
	// minSegmentBytes holds a header and some entries.
	minSegmentBytes = 64 << 10
	// lockTimeout is how long Open waits for another process that is just ending.
	lockTimeout = time.Second
)

var (
	// ErrDamaged: the files cannot be trusted. They are never repaired.
	ErrDamaged = errors.New("the log is corrupt")
	// ErrLocked: another process has the log open.
	ErrLocked = errors.New("the log is in use by another process")
	// ErrClosed: Close was called.
	ErrClosed = errors.New("the log is closed")
)

// Options of a Log.
type Options struct {
	// Dir is the folder of the segments, for them alone. It is made if it does not
	// exist; the folder that it lies in must exist.
	Dir string
	// SegmentBytes is the size of new files, a multiple of 512 from 64 KiB to 1 GiB; 0
	// is DefaultSegmentBytes.
	SegmentBytes int64
	// Spares is how many files of dropped segments are kept for later ones; 0 is
	// DefaultSpares.
	Spares int
	// AtOnce is how many bytes of segments Open reads at most; 0 is DefaultAtOnce. Of a log that
	// has more it reads the newest segment, and the others later, beside everything else.
	AtOnce int64
	// Damaged is called once if a segment that is read after Open is damaged; nil: nobody wants to
	// know. It must not wait for the log. The next Open reads everything, and refuses it.
	Damaged func(error)
	// Retry repeats failed appends, with the same bytes at the same position. It may be nil.
	Retry  *fsutil.Retrier
	Logger *slog.Logger
}

// Log is the log. All methods are safe for concurrent use. After the first write that failed
// despite Options.Retry nothing is written any more: an fsync that failed once may succeed later
// without the data being there.
type Log struct {
	dir    string
	size   int64
	keep   int // spares, at most, that are made of what is dead
	logger *slog.Logger
	lock   *os.File
	retry  *fsutil.Retrier
	// trial is set if the log is only read, for Recheck.
	trial bool

	// spareLimit lowers keep; 0 if LimitSpares was not called.
	spareLimit atomic.Int64

	// writing is held for the whole of an append.
	writing sync.Mutex
	// frame, blocks and failed are guarded by writing.
	frame  frame
	blocks blocks
	failed error

	// preparing is held by whoever makes or recycles a file.
	preparing sync.Mutex
	// recycleFrom is the lowest segment number whose file may be reused. Guarded by preparing.
	recycleFrom uint32
	// prepare wakes the goroutine that keeps a spare segment ready.
	prepare chan struct{}
	stop    chan struct{}
	tasks   sync.WaitGroup

	// loading is held by whoever reads a segment that Open has left.
	loading sync.Mutex
	// damaged is Options.Damaged.
	damaged func(error)
	// scratch is memory for a segment, head the header of the oldest that was read, refused why no
	// more is: all guarded by loading.
	scratch []byte
	head    header
	refused error

	mu sync.RWMutex
	// contents is what the log holds. Guarded by mu.
	contents contents
	// segments are those in use, the last one being written to. Guarded by mu; writing
	// is held too to change it.
	segments []*segment
	// unread is how many of them, from the oldest on, were not read yet. Guarded by mu; loading is
	// held too to change it.
	unread int
	// dead are segments that nothing lies in any more, oldest first. Guarded by mu.
	dead []*segment
	// spares are files for the segments that come next. Guarded by mu.
	spares []*segment
	// closed is guarded by mu.
	closed bool
}

// Open opens or makes a log, takes its lock and reads it, or the newest part of one that is large:
// see Options.AtOnce.
func Open(opts Options) (_ *Log, err error) {
	l := &Log{
		dir: opts.Dir, size: opts.SegmentBytes, keep: opts.Spares, logger: opts.Logger, contents: newContents(),
		prepare: make(chan struct{}, 1), stop: make(chan struct{}), damaged: opts.Damaged, retry: opts.Retry,
	}
	if l.size == 0 {
		l.size = DefaultSegmentBytes
	}
	if l.keep <= 0 {
		l.keep = DefaultSpares
	}
	if l.size < minSegmentBytes || l.size > maxSegmentBytes || l.size%sectorBytes != 0 {
		return nil, fmt.Errorf("invalid segment size of %d bytes: use a multiple of %d from %d to %d",
			l.size, sectorBytes, minSegmentBytes, maxSegmentBytes)
	}
	if l.logger == nil {
		l.logger = slog.New(slog.DiscardHandler)
	}
	if l.damaged == nil {
		l.damaged = func(error) {}
	}
	if err := create(l.dir, l.size); err != nil {
		return nil, fmt.Errorf("create the log %s: %w", l.dir, err)
	}
	l.lock, err = lockDir(l.dir)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, l.release())
		}
	}()
	begun := time.Now()
	atOnce := cmp.Or(opts.AtOnce, DefaultAtOnce)
	suspect, err := isSuspect(l.dir)
	if err != nil {
		return nil, err
	}
	if suspect {
		atOnce = math.MaxInt64
	}
	if err := l.read(atOnce); err != nil {
		return nil, fmt.Errorf("%s: %w", l.dir, err)
	}
	if suspect {
		if err := removeIfThere(suspectPath(l.dir)); err != nil {
			return nil, err
		}
	}
	l.retire()
	l.tasks.Go(l.keepSpare)
	if l.unread > 0 {
		rest := min(firstRest*time.Since(begun), maxFirstRest)
		l.tasks.Go(func() { l.check(rest) })
	}
	l.wakePreparer()
	return l, nil
}

// create makes a folder with one empty segment, under another name until it is whole.
func create(dir string, size int64) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	fresh := dir + newSuffix
	if err := os.RemoveAll(fresh); err != nil {
		return err
	}
	if err := os.Mkdir(fresh, dirMode); err != nil {
		return err
	}
	s, err := createSegment(fresh, 1, size)
	if err != nil {
		return err
	}
	var f frame
	f.reset()
	putHeader(&f, header{segment: 1, capacity: s.capacity})
	if err := errors.Join(s.write(f.seal(1, 0, 0), &blocks{}), s.close()); err != nil {
		return err
	}
	if err := os.Rename(fresh, dir); err != nil {
		return err
	}
	return fsutil.SyncDir(filepath.Dir(dir))
}

func lockDir(dir string) (*os.File, error) {
	d, err := os.Open(dir)
	if err != nil {
		return nil, fmt.Errorf("open the log: %w", err)
	}
	deadline := time.Now().Add(lockTimeout)
	for {
		err := unix.Flock(int(d.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		switch {
		case err == nil:
			return d, nil
		case errors.Is(err, unix.EINTR):
			continue
		case !errors.Is(err, unix.EWOULDBLOCK):
			return nil, errors.Join(fmt.Errorf("lock the log %s: %w", dir, err), d.Close())
		case time.Now().After(deadline):
			return nil, errors.Join(fmt.Errorf("%w: %s", ErrLocked, dir), d.Close())
		}
		<-time.After(10 * time.Millisecond) // nothing tells when another process lets go; bounded by the deadline
	}
}

// Close waits for the running append and closes the files. Later calls do nothing.
func (l *Log) Close() error {
	l.mu.Lock()
	was := l.closed
	l.closed = true
	l.mu.Unlock()
	if was {
		return nil
	}
	close(l.stop)
	l.tasks.Wait()
	l.writing.Lock()
	defer l.writing.Unlock()
	return l.release()
}

// release closes every file, the lock last.
func (l *Log) release() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	var errs []error
	for _, s := range slices.Concat(l.dead, l.segments, l.spares) {
		errs = append(errs, s.close())
	}
	return errors.Join(append(errs, l.lock.Close())...)
}

// Stored returns the indexes that the log has.
func (l *Log) Stored() IndexSet {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return slices.Clone(l.contents.stored)
}

// Bytes is what the entries take, without what surrounds them. Segments that were not read yet
// count as full.
func (l *Log) Bytes() int64 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	size := int64(0)
	for _, s := range l.segments[:l.unread] {
		size += int64(s.capacity) * payloadBytes
	}
	for _, where := range l.contents.at {
		size += int64(where.length)
	}
	return size
}

// Value returns a named value.
func (l *Log) Value(name string) ([]byte, bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	v, ok := l.contents.values[name]
	return slices.Clone(v), ok
}

// find says where an entry lies. The error of one that is not there is raft.ErrLogNotFound.
func (l *Log) find(index uint64) (location, error) {
	l.mu.RLock()
	where, ok := l.contents.at[index]
	closed := l.closed
	unread := l.unread > 0
	l.mu.RUnlock()
	if closed {
		return where, ErrClosed
	}
	if !ok && unread {
		var err error
		if where, ok, err = l.locate(index); err != nil {
			return where, err
		}
	}
	if !ok {
		return where, raft.ErrLogNotFound // compared by ==, in raft
	}
	return where, nil
}

// Kind returns the term and the type of an entry, without reading the file again. The error of one
// that is not there is raft.ErrLogNotFound.
func (l *Log) Kind(index uint64) (term uint64, kind raft.LogType, err error) {
	where, err := l.find(index)
	return where.term, where.kind, err
}

// Entry reads an entry. The error of one that is not there is raft.ErrLogNotFound.
func (l *Log) Entry(index uint64, out *raft.Log) error {
	where, err := l.find(index)
	if err != nil {
		return err
	}
	entry, err := where.read(index)
	if err == nil {
		*out = *entry
		return nil
	}
	// The segment may have been given to others while it was read.
	l.mu.RLock()
	now, ok := l.contents.at[index]
	closed := l.closed
	l.mu.RUnlock()
	switch {
	case closed:
		return ErrClosed
	case !ok:
		return raft.ErrLogNotFound
	}
	if now != where {
		if entry, err = now.read(index); err == nil {
			*out = *entry
			return nil
		}
	}
	return fmt.Errorf("%w: %s: entry %d in %s: %w", ErrDamaged, l.dir, index, fileName(where.in.number), err)
}

// read gets the entry from the file and checks it.
func (w location) read(index uint64) (*raft.Log, error) {
	first := w.offset / payloadBytes
	count := (w.offset+w.length-1)/payloadBytes - first + 1
	sectors := make([]byte, int(count)*sectorBytes)
	if _, err := w.in.file.ReadAt(sectors, int64(w.position+first)*sectorBytes); err != nil {
		return nil, err
	}
	for i := range count {
		position := w.position + first + i
		state, number := classify(sectorAt(sectors, i), position, w.in.number)
		if state != written || number != w.number {
			return nil, fmt.Errorf("sector %d differs from what was written", position)
		}
	}
	payload := unframe(make([]byte, 0, int(count)*payloadBytes), sectors)[w.offset-first*payloadBytes:][:w.length]
	record, length, err := decodeRecord(payload)
	if err != nil {
		return nil, err
	}
	entry, ok := record.(*raft.Log)
	if !ok || length != int(w.length) || entry.Index != index {
		return nil, errors.New("found a different record")
	}
	return entry, nil
}
