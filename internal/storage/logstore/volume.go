// SPDX-License-Identifier: Apache-2.0

package logstore

import "github.com/hastate/hastate/internal/storage/seglog"

// volumeStep is how exactly a volume knows where its bytes lie.
const volumeStep = 1 << 20

// minDiskBytes is what a small entry, such as a renewal, takes on disk: a sector of its own.
const minDiskBytes = 512

// volume knows about how many bytes of entries a log has, and where they lie.
type volume struct {
	// marks rise. All entries up to the index of one have had total bytes, since the
	// log was opened.
	marks []volumeMark
	// total is the size of all entries.
	total int64
	// dropped is the size of those that were removed from the front.
	dropped int64
}

type volumeMark struct {
	index uint64
	total int64
}

// add counts an entry that was stored last.
func (v *volume) add(index uint64, size int64) {
	v.cut(index)
	v.total += size
	if n := len(v.marks); n == 0 || v.total >= v.marks[n-1].total+volumeStep {
		v.marks = append(v.marks, volumeMark{index, v.total})
	}
}

// assume spreads the size of a log that was there over its entries.
func (v *volume) assume(there seglog.IndexSet, size int64) {
	first := there.First()
	count := there.Last() - there.First() + 1
	if there.Count() == 0 {
		return
	}
	parts := min(uint64(size/volumeStep)+1, count)
	for i := range parts {
		v.marks = append(v.marks, volumeMark{
			first - 1 + uint64(float64(count)*float64(i+1)/float64(parts)),
			size * int64(i+1) / int64(parts),
		})
	}
	v.total = size
}

// cut forgets what lies at an index and above.
func (v *volume) cut(index uint64) {
	n := len(v.marks)
	for n > 0 && v.marks[n-1].index >= index {
		n--
	}
	if n == len(v.marks) {
		return
	}
	v.marks = v.marks[:n]
	v.total = v.dropped
	if n > 0 {
		v.total = v.marks[n-1].total
	}
}

// drop forgets what lies up to an index.
func (v *volume) drop(index uint64) {
	n := 0
	for n < len(v.marks) && v.marks[n].index <= index {
		v.dropped = v.marks[n].total
		n++
	}
	v.marks = append(v.marks[:0], v.marks[n:]...)
}

func (v *volume) bytes() int64 { return v.total - v.dropped }

// below is the highest index with at least size bytes above it, 0 if there is none.
func (v *volume) below(size int64) uint64 {
	index := uint64(0)
	for _, m := range v.marks {
		if v.total-m.total < size {
			break
		}
		index = m.index
	}
	return index
}

// Bytes is about how much the entries of the log take.
func (s *Store) Bytes() int64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.volume.bytes()
}

// Below is the highest index above which the log has at least so many bytes, 0 if it has
// not as many.
func (s *Store) Below(bytes int64) uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.volume.below(bytes)
}

// Reclaimable is about how much disk space the log gives back if it keeps only that many bytes.
func (s *Store) Reclaimable(keep int64) int64 {
	if segments, isSegments := s.disk.(*segments); isSegments {
		return segments.log.Reclaimable(keep)
	}
	return 0 // bbolt keeps its pages
}

// LimitSpares bounds the disk space that is preallocated for later entries.
func (s *Store) LimitSpares(bytes int64) {
	if segments, isSegments := s.disk.(*segments); isSegments {
		segments.log.LimitSpares(bytes)
	}
}
