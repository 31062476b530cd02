// SPDX-License-Identifier: Apache-2.0

package seglog

import (
	"fmt"
	"slices"
)

// LimitSpares bounds the bytes of the files that wait for later entries. One file always does.
func (l *Log) LimitSpares(bytes int64) {
	files := min(max(bytes/l.size, 1), int64(l.keep))
	if l.spareLimit.Swap(files) != files {
		l.wakePreparer()
	}
}

func (l *Log) maxSpares() int {
	if limit := l.spareLimit.Load(); limit > 0 {
		return int(limit)
	}
	return l.keep
}

// trimSpares removes the spares after the first ones. keep must be at least 1, because an append
// may be using the first. Called with preparing held.
func (l *Log) trimSpares(keep int) error {
	l.mu.Lock()
	keep = min(len(l.spares), keep)
	extra := slices.Clone(l.spares[keep:])
	l.spares = l.spares[:keep]
	l.mu.Unlock()
	for i, s := range slices.Backward(extra) { // from the end, so that a crash leaves no gap
		if err := s.remove(l.dir); err != nil {
			l.mu.Lock()
			l.spares = append(l.spares, extra[:i+1]...) // if s is closed, the append that gets to it stops the log
			l.mu.Unlock()
			return fmt.Errorf("remove segment %d: %w", s.number, err)
		}
	}
	return nil
}

// extraFiles is how many files a log needs beyond its entries' bytes: the partly used ones at both
// ends, and a spare.
const extraFiles = 3

// Reclaimable is about how much disk space the log gives back if it keeps only that many bytes of
// entries, and one spare.
func (l *Log) Reclaimable(keep int64) int64 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	files := len(l.dead) + len(l.segments) + len(l.spares)
	return max(0, int64(files-extraFiles)*l.size-keep)
}
