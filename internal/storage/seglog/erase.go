// SPDX-License-Identifier: Apache-2.0

package seglog

import (
	"fmt"
	"math"
	"slices"
)

// Rotate continues the log in a newly created file. All earlier files, which may hold the bytes of
// deleted entries, are removed and not recycled once their entries are deleted; see RemoveRotated.
// Rotate must not be called concurrently with itself.
func (l *Log) Rotate() error {
	if err := l.dropSpares(); err != nil {
		return err
	}
	// The remaining spare may be a recycled file, so only the second new segment is certain to be
	// clean.
	for range 2 {
		if err := l.tidy(); err != nil {
			return err
		}
		if err := l.appendFrame(true, func(*frame) {}, func(*segment, uint32, uint32) {}); err != nil {
			return err
		}
	}
	l.preparing.Lock()
	defer l.preparing.Unlock()
	l.mu.RLock()
	defer l.mu.RUnlock()
	l.recycleFrom = l.segments[len(l.segments)-1].number
	return nil
}

// dropSpares stops recycling and removes all spares but the first, which an append may be using.
func (l *Log) dropSpares() error {
	l.preparing.Lock()
	defer l.preparing.Unlock()
	l.recycleFrom = math.MaxUint32
	return l.trimSpares(1)
}

// RemoveRotated removes the files from before the last Rotate. It fails while one of them holds an
// entry.
func (l *Log) RemoveRotated() error {
	l.retire()
	if err := l.tidy(); err != nil {
		return err
	}
	l.preparing.Lock()
	defer l.preparing.Unlock()
	l.mu.RLock()
	defer l.mu.RUnlock()
	if oldest := slices.Concat(l.dead, l.segments)[0].number; oldest < l.recycleFrom {
		return fmt.Errorf("log segment %d is still in use", oldest)
	}
	return nil
}

// recyclable reports whether the file of a dead segment may be reused. Called with preparing held.
func (l *Log) recyclable(s *segment) bool {
	return int64(s.capacity)*sectorBytes == l.size && s.number >= l.recycleFrom
}
