// SPDX-License-Identifier: Apache-2.0

package seglog

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/base/fsutil"
)

const (
	suffix    = ".seg"
	newSuffix = ".new"
	fileMode  = 0o600
	dirMode   = 0o700
	// maxSegmentBytes bounds a file, and with it what Open reads at once.
	maxSegmentBytes = 1 << 30
	// zeroChunk is how much of a new file is written at once: a disk that is busy with
	// it makes appends wait.
	zeroChunk = 1 << 20
)

// segment is one file of the log.
type segment struct {
	number uint32
	file   *os.File
	// direct is the same file for appends past the page cache; nil if that cannot be.
	direct *os.File
	// capacity in sectors.
	capacity uint32
	// end is where the next append goes. Owned by whoever holds Log.writing.
	end end
	// live is how many entries of the log lie here. Guarded by Log.mu.
	live int
}

func fileName(number uint32) string { return fmt.Sprintf("%010d%s", number, suffix) }

// listSegments returns the numbers of the files in a folder, rising without a gap. What
// a crash has left of files that were being made is removed.
func listSegments(dir string) ([]uint32, error) {
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("read the log directory: %w", err)
	}
	var numbers []uint32
	for _, f := range files {
		if strings.HasSuffix(f.Name(), newSuffix) {
			if err := os.Remove(filepath.Join(dir, f.Name())); err != nil {
				return nil, fmt.Errorf("remove the leftovers of a crash: %w", err)
			}
			continue
		}
		n, err := strconv.ParseUint(strings.TrimSuffix(f.Name(), suffix), 10, 32)
		if err != nil || n == 0 || fileName(uint32(n)) != f.Name() {
			return nil, fmt.Errorf("%q is not a file of the log: move it out of %s", f.Name(), dir)
		}
		numbers = append(numbers, uint32(n))
	}
	slices.Sort(numbers)
	for i := 1; i < len(numbers); i++ {
		if numbers[i] != numbers[i-1]+1 {
			return nil, fmt.Errorf("%s is missing", fileName(numbers[i-1]+1))
		}
	}
	return numbers, nil
}

// openSegment opens a file that is there.
func openSegment(dir string, number uint32) (*segment, error) {
	f, err := os.OpenFile(filepath.Join(dir, fileName(number)), os.O_RDWR, fileMode)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil && (info.Size() == 0 || info.Size()%sectorBytes != 0 || info.Size() > maxSegmentBytes) {
		err = fmt.Errorf("%s has %d bytes, which is not a valid segment size", fileName(number), info.Size())
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &segment{
		number:   number,
		file:     f,
		direct:   openDirect(f.Name()),
		capacity: uint32(info.Size() / sectorBytes),
	}, nil
}

// begun reports whether the first sector of the first append is there.
func (s *segment) begun() (bool, error) {
	sector := make([]byte, sectorBytes)
	if _, err := s.file.ReadAt(sector, 0); err != nil {
		return false, err
	}
	switch state, number := classify(sector, 0, s.number); {
	case state == broken:
		return false, errors.New("the checksum of sector 0 is wrong")
	case state == written && number != 0:
		return false, fmt.Errorf("sector 0 belongs to append %d instead of 0", number)
	default:
		return state == written, nil
	}
}

// createSegment makes a file of zeros. Blocks that have been written once cost no
// metadata when they are written again, those of fallocate do.
func createSegment(dir string, number uint32, size int64) (s *segment, err error) {
	path := filepath.Join(dir, fileName(number))
	f, err := os.OpenFile(path+newSuffix, os.O_RDWR|os.O_CREATE|os.O_TRUNC, fileMode)
	if err != nil {
		return nil, err
	}
	s = &segment{number: number, file: f, direct: openDirect(f.Name()), capacity: uint32(size / sectorBytes)}
	made := s
	defer func() {
		if err != nil {
			err = errors.Join(err, made.close(), removeIfThere(path+newSuffix))
		}
	}()
	if err := s.extend(0, size); err != nil {
		return nil, err
	}
	if err := os.Rename(path+newSuffix, path); err != nil {
		return nil, err
	}
	if err := fsutil.SyncDir(dir); err != nil {
		return nil, err
	}
	return s, nil
}

func removeIfThere(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// extend writes zeros from a size on to another, and syncs them.
func (s *segment) extend(from, to int64) error {
	// The size first, at once: a crash leaves a file of the old size or of the new one.
	if err := s.file.Truncate(to); err != nil {
		return err
	}
	zeros := alignedBytes(int(min(zeroChunk, to-from)))
	at := from
	for at < to {
		// Chunk by chunk, so that an append does not wait for all of it.
		chunk := zeros[:min(int64(len(zeros)), to-at)]
		if err := s.fill(chunk, at); err != nil {
			return err
		}
		at += int64(len(chunk))
	}
	return s.file.Sync()
}

// fill makes whole blocks durable past the page cache, if that can be: nobody reads them there, and
// to find memory for them takes the processor far longer than to write them.
func (s *segment) fill(chunk []byte, at int64) error {
	if s.direct != nil && at%blockBytes == 0 && len(chunk)%blockBytes == 0 {
		if _, err := s.direct.WriteAt(chunk, at); !errors.Is(err, unix.EINVAL) {
			return err
		}
	}
	return s.putCached(chunk, at)
}

// grow makes room for an append that is larger than a segment.
func (s *segment) grow(sectors uint32) error {
	if int64(sectors)*sectorBytes > maxSegmentBytes {
		return fmt.Errorf("an append of %d sectors exceeds the maximum segment size", sectors)
	}
	if err := s.extend(int64(s.capacity)*sectorBytes, int64(sectors)*sectorBytes); err != nil {
		return err
	}
	s.capacity = sectors
	return nil
}

// write makes sealed sectors durable at the end of the segment. before is what its last block has.
func (s *segment) write(sectors []byte, before *blocks) error {
	if err := s.put(sectors, before, int64(s.end.sectors)*sectorBytes); err != nil {
		return err
	}
	s.end.sectors += uint32(len(sectors) / sectorBytes)
	s.end.appends++
	return nil
}

func (s *segment) put(sectors []byte, before *blocks, at int64) error {
	if s.direct != nil {
		err := before.write(s.direct, sectors, at)
		if !errors.Is(err, unix.EINVAL) {
			return err
		}
		// The file system refuses such writes, or their alignment: nothing is lost, as it may be
		// when a disk fails.
		_ = s.direct.Close()
		s.direct = nil
	}
	return s.putCached(sectors, at)
}

// putCached makes bytes durable by way of the page cache.
func (s *segment) putCached(b []byte, at int64) error {
	if _, err := s.file.WriteAt(b, at); err != nil {
		return err
	}
	if err := unix.Fdatasync(int(s.file.Fd())); err != nil {
		return fmt.Errorf("fdatasync: %w", err)
	}
	return nil
}

// close closes the file. Called again it does nothing.
func (s *segment) close() error {
	var errs []error
	for _, f := range []*os.File{s.direct, s.file} {
		if f == nil {
			continue
		}
		if err := f.Close(); err != nil && !errors.Is(err, fs.ErrClosed) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// settle makes what was read of the newest segment durable, and removes the remains of
// an append that was never acknowledged. See the package's text.
func (s *segment) settle(file []byte, found scanned) error {
	if found.appends > 0 {
		from := int64(found.last) * sectorBytes
		to := int64(found.sectors) * sectorBytes
		if _, err := s.file.WriteAt(file[from:to], from); err != nil {
			return err
		}
	}
	if found.torn > 0 {
		_, err := s.file.WriteAt(make([]byte, int64(found.torn)*sectorBytes), int64(found.sectors)*sectorBytes)
		if err != nil {
			return err
		}
	}
	return s.file.Sync()
}

// recycle gives the file of a segment that nothing lies in any more to a later one.
func (s *segment) recycle(dir string, number uint32) (*segment, error) {
	if err := os.Rename(filepath.Join(dir, fileName(s.number)), filepath.Join(dir, fileName(number))); err != nil {
		return nil, err
	}
	if err := fsutil.SyncDir(dir); err != nil {
		return nil, err
	}
	return &segment{number: number, file: s.file, direct: s.direct, capacity: s.capacity}, nil
}

// remove deletes the file. After an error it may be called again.
func (s *segment) remove(dir string) error {
	if err := os.Remove(filepath.Join(dir, fileName(s.number))); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := s.close(); err != nil {
		return err
	}
	return fsutil.SyncDir(dir)
}
