// SPDX-License-Identifier: Apache-2.0

package buffer

import (
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"sync"
	"sync/atomic"
)

// The reasons why a body cannot be spooled.
var (
	// ErrTooLarge means that the body would not fit even into an empty spool.
	ErrTooLarge = errors.New("the body is too large for the spool")
	// ErrSpoolFull means that other bodies use the space for now.
	ErrSpoolFull = errors.New("other uploads fill the spool (gate.limits.spool_bytes)")
	// ErrDiskFull means that the body would use the space that is left to other programs.
	ErrDiskFull = errors.New("the disk has too little free space")
)

// spoolStep is how much is written between two checks of the disk's free space. A body of unknown
// length also reserves its space in such steps.
const spoolStep = 4 << 20

// Spool keeps bodies in temporary files. The files have no name, so that no other user can open
// them and a crash leaves none behind. The zero value is ready to use.
type Spool struct {
	// Fallback is the directory to use if neither $TMPDIR nor /var/tmp will do. It may be empty.
	Fallback string
	// Usage replaces the query of the file system in tests. Otherwise it is nil.
	Usage func(*os.File) (DiskUsage, error)

	// reserved is the space of all open files, written or not.
	reserved atomic.Int64
	// written is the part of reserved that the file system already counts as used.
	written atomic.Int64
	// mu makes checking and reserving space one step.
	mu sync.Mutex
}

// SpoolLimits bound the use of a Spool.
type SpoolLimits struct {
	// Body is the size of the largest upload.
	Body int64
	// Total is the space for all bodies.
	Total int64
}

// largest returns the size of the largest file. It allows a little more than Body, so that an
// upload of that size still fits with the other fields of its form.
func (l SpoolLimits) largest() int64 {
	body := min(l.Body, l.Total)
	return min(body+body/1024, l.Total)
}

// DiskUsage describes a file system.
type DiskUsage struct {
	// Free is how many bytes an unprivileged user may still write.
	Free int64
	// InMemory is set for tmpfs and ramfs.
	InMemory bool
}

// headroom returns the free space that the spool never uses, because a Raft log may need it. free is
// the space without the spool's files. Weights often fill a disk, and uploads must work there too.
func headroom(free int64) int64 { return min(max(free/2, 1<<30), 4<<30) }

// Reserved returns how many bytes of disk space the open files have reserved.
func (s *Spool) Reserved() int64 { return s.reserved.Load() }

func (s *Spool) usage(file *os.File) (DiskUsage, error) {
	if s.Usage != nil {
		return s.Usage(file)
	}
	return diskUsage(file)
}

// create returns a file in the first directory that is writable and on a disk. /tmp comes last,
// because it is often small. $TMPDIR is the operator's choice, and may be in memory.
func (s *Spool) create() (*os.File, error) {
	chosen := os.Getenv("TMPDIR")
	for _, dir := range []string{chosen, "/var/tmp", s.Fallback, "/tmp"} {
		if dir == "" {
			continue
		}
		file, err := createUnnamed(dir)
		if err != nil {
			continue
		}
		disk, err := s.usage(file)
		if err == nil && (!disk.InMemory || dir == chosen) {
			return file, nil
		}
		_ = file.Close() // it is empty
	}
	return nil, errors.New("no temporary directory is writable and on a disk: set TMPDIR")
}

// open returns a file with space reserved for size bytes.
func (s *Spool) open(size int64, limits SpoolLimits) (*spoolFile, error) {
	if size > limits.largest() {
		return nil, ErrTooLarge
	}
	file, err := s.create()
	if err != nil {
		return nil, err
	}
	f := &spoolFile{spool: s, limits: limits, file: file}
	if err := f.reserve(size); err != nil {
		f.close()
		return nil, err
	}
	return f, nil
}

// spoolFile has the start of one body.
type spoolFile struct {
	spool  *Spool
	limits SpoolLimits
	file   *os.File

	// mu guards the fields below. A request may end while an abandoned attempt still writes.
	mu sync.Mutex
	// reserved is this file's part of Spool.reserved.
	reserved int64
	// size is this file's part of Spool.written.
	size int64
	// checked is the size at the latest check of the disk.
	checked int64
	// sum is the CRC-32 of the content.
	sum    uint32
	closed bool
}

// reserve raises the file's reservation to size, and checks that the disk has room for all that is
// reserved. The caller holds mu, or has not shared the file yet.
func (f *spoolFile) reserve(size int64) error {
	spool := f.spool
	spool.mu.Lock()
	defer spool.mu.Unlock()

	more := max(size-f.reserved, 0)
	total := spool.reserved.Load() + more
	if more > 0 && total > f.limits.Total {
		return ErrSpoolFull
	}
	written := spool.written.Load()
	disk, err := spool.usage(f.file)
	if err != nil {
		return err
	}
	if free := disk.Free + written; free-total < headroom(free) {
		return ErrDiskFull
	}

	spool.reserved.Add(more)
	f.reserved += more
	f.checked = f.size
	return nil
}

// write appends p. If it fails, the content stays as it was.
func (f *spoolFile) write(p []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return os.ErrClosed
	}

	// Reserve more space if necessary. Check the disk in any case now and then, because other
	// programs write to it too.
	size := f.size + int64(len(p))
	var err error
	switch {
	case size > f.limits.largest():
		err = ErrTooLarge
	case size > f.reserved:
		err = f.reserve(min(size+spoolStep, f.limits.largest()))
	case size > f.checked+spoolStep:
		err = f.reserve(size)
	}
	if err != nil {
		return err
	}

	if _, err := f.file.WriteAt(p, f.size); err != nil {
		return fmt.Errorf("writing a temporary file: %w", withoutPath(err))
	}
	f.size = size
	f.sum = crc32.Update(f.sum, crc32.IEEETable, p)
	f.spool.written.Add(int64(len(p)))
	return nil
}

// withoutPath removes the directory from an error that a client will see.
func withoutPath(err error) error {
	if pathErr, ok := errors.AsType[*os.PathError](err); ok {
		return pathErr.Err
	}
	return err
}

// close frees the file's space. It may be called again, and f may be nil.
func (f *spoolFile) close() {
	if f == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return
	}
	f.closed = true
	_ = f.file.Close() // the content is no longer needed
	f.spool.written.Add(-f.size)
	f.spool.reserved.Add(-f.reserved)
}
