// SPDX-License-Identifier: Apache-2.0

package seglog

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/hastate/hastate/internal/base/fsutil"
)

const (
	// DefaultAtOnce is how much of a log Open reads in any case. A disk reads it in a tenth of a
	// second.
	DefaultAtOnce = 64 << 20
	// checkRest is for how many times as long as a segment took the check of the others rests, so
	// that a node that starts has the disk and the processor for itself.
	checkRest = 9
	// firstRest is for how many times as long as Open took the check waits before it begins,
	// maxFirstRest at most: the node has more to do than that before it serves.
	firstRest    = 60
	maxFirstRest = 5 * time.Second
	// adoptStep is how many entries are taken over while appends wait.
	adoptStep = 1024
)

// read finds out what the log holds. The header of the newest segment tells what was in all before
// it: these are read by load, when somebody needs their entries, or by check.
func (l *Log) read(atOnce int64) error {
	numbers, err := listSegments(l.dir)
	if err != nil {
		return asDamage(err)
	}
	for _, number := range numbers {
		s, err := openSegment(l.dir, number)
		if err != nil {
			return asDamage(err)
		}
		l.spares = append(l.spares, s) // until it turns out to be used: release closes it
		begun, err := s.begun()
		switch {
		case err != nil:
			return asDamage(fmt.Errorf("%s: %w", fileName(number), err))
		case begun && len(l.spares) > 1:
			return fmt.Errorf("%w: %s is in use, and %s before it is empty",
				ErrDamaged, fileName(number), fileName(l.spares[0].number))
		case begun:
			l.segments = append(l.segments, s)
			l.spares = nil
		}
	}
	if err := l.readNewest(); err != nil {
		return err
	}
	l.head = l.contents.head
	l.unread = len(l.segments) - 1
	if l.unread == 0 {
		l.scratch = nil
		return l.contents.complete()
	}
	rest := int64(0)
	for _, s := range l.segments[:l.unread] {
		rest += int64(s.capacity) * sectorBytes
	}
	if rest > atOnce {
		return nil
	}
	for l.unread > 0 {
		if err := l.load(); err != nil {
			return err
		}
	}
	return nil
}

// asDamage makes the failure to open a segment an ErrDamaged, unless the host has caused it.
func asDamage(err error) error {
	if fsutil.FromHost(err) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrDamaged, err)
}

// readNewest reads the newest segment, and the file after it: a crash may have left remains there
// of the append that was to begin it.
func (l *Log) readNewest() error {
	if len(l.spares) > 0 {
		if _, err := l.settle(l.spares[0]); err != nil {
			return err
		}
	}
	for range 2 { // one may have been begun by an append that was never acknowledged
		n := len(l.segments) - 1
		if n < 0 {
			break
		}
		if used, err := l.settle(l.segments[n]); err != nil || used {
			return err
		}
		l.spares = append([]*segment{l.segments[n]}, l.spares...)
		l.segments = l.segments[:n]
	}
	return fmt.Errorf("%w: there is no segment that was ever written to", ErrDamaged)
}

// settle reads a segment, takes over what it holds, and makes that durable. It reports whether
// there is anything.
func (l *Log) settle(s *segment) (bool, error) {
	held, contents, err := l.scan(s)
	if err != nil {
		return false, err
	}
	if !l.trial {
		err = s.settle(l.scratch, held)
	}
	if err != nil {
		return false, fmt.Errorf("settle %s: %w", fileName(s.number), err)
	}
	if held.appends == 0 {
		return false, nil
	}
	s.end, l.contents = held.end, contents
	l.blocks.begin(l.scratch, held.sectors)
	return true, nil
}

// scan reads the file of a segment into l.scratch, and says what it holds.
func (l *Log) scan(s *segment) (scanned, contents, error) {
	size := int(s.capacity) * sectorBytes
	if cap(l.scratch) < size {
		l.scratch = make([]byte, size)
	}
	l.scratch = l.scratch[:size]
	into := newContents()
	if _, err := io.ReadFull(io.NewSectionReader(s.file, 0, int64(size)), l.scratch); err != nil {
		return scanned{}, into, fmt.Errorf("read %s: %w", fileName(s.number), err)
	}
	held, err := scan(l.scratch, s.number, func(a found) error { return into.replay(s, a) })
	if err != nil {
		err = fmt.Errorf("%w: %s: %w", ErrDamaged, fileName(s.number), err)
	}
	return held, into, err
}

// load reads the newest segment that was not read, and takes over the entries that no later one
// has. Called with loading held, or by Open.
func (l *Log) load() error {
	l.mu.RLock()
	s := l.segments[l.unread-1]
	next := l.segments[l.unread]
	l.mu.RUnlock()
	held, alone, err := l.scan(s)
	if err != nil {
		return err
	}
	if err := alone.meets(held.end, l.head); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrDamaged, fileName(next.number), err)
	}
	l.head = alone.head
	l.adopt(alone.at)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unread == 1 {
		if err := l.contents.complete(); err != nil {
			return err // and unread stays: what is lost is damage, and not an entry that the log never had
		}
		l.scratch = nil
	}
	l.unread--
	return nil
}

// adopt takes over where entries lie, unless a later segment has them or they were removed since:
// these do not keep their segment, in which scan has counted all.
func (l *Log) adopt(found map[uint64]location) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := 0
	for index, where := range found {
		if _, later := l.contents.at[index]; later || !l.contents.stored.Contains(index) {
			where.in.live--
		} else {
			l.contents.at[index] = where
		}
		n++
		if n%adoptStep == 0 { // appends wait for this lock
			l.mu.Unlock()
			l.mu.Lock()
		}
	}
}

// next loads one more segment, and refuses the log if that is damaged. Called with loading held.
func (l *Log) next() error {
	if l.refused != nil {
		return l.refused
	}
	err := l.load()
	if err == nil {
		return nil
	}
	l.mu.RLock()
	closed := l.closed
	l.mu.RUnlock() // what follows may take a while on such a disk
	if closed {
		return ErrClosed // and its files with it
	}
	l.refused = err
	e := errors.Join(
		os.WriteFile(suspectPath(l.dir), []byte(err.Error()+"\n"), fileMode),
		fsutil.SyncDir(filepath.Dir(l.dir)),
	)
	if e != nil {
		l.logger.Warn("cannot mark the log as corrupt for the next start", "path", l.dir, "error", e)
	}
	l.damaged(err)
	return err
}

// locate says where an entry lies that no segment has which was read so far.
func (l *Log) locate(index uint64) (location, bool, error) {
	l.loading.Lock()
	defer l.loading.Unlock()
	for {
		l.mu.RLock()
		where, ok := l.contents.at[index]
		more := l.unread > 0 && l.contents.stored.Contains(index)
		l.mu.RUnlock()
		if ok || !more {
			return where, ok, nil
		}
		if err := l.next(); err != nil {
			return where, false, err
		}
	}
}

// check reads the segments that Open has left, until stop. It rests first.
func (l *Log) check(rest time.Duration) {
	for {
		select {
		case <-l.stop:
			return
		case <-time.After(rest):
		}
		begun := time.Now()
		l.loading.Lock()
		l.mu.RLock()
		more := l.unread > 0
		l.mu.RUnlock()
		var err error
		if more {
			err = l.next()
		}
		l.loading.Unlock()
		if err != nil {
			return
		}
		if !more {
			l.retire()
			l.logger.Debug("log verified", "path", l.dir)
			return
		}
		rest = checkRest * time.Since(begun)
	}
}

// suspectPath is a file that says that the log was found damaged while it was open. The next Open
// then reads all of it, and refuses it.
func suspectPath(dir string) string { return dir + ".suspect" }

func isSuspect(dir string) (bool, error) {
	_, err := os.Stat(suspectPath(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}
