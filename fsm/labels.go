// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"hash/maphash"
	"math"
)

// labelFilter is a Bloom filter of a session's labels. With it, a query by label reads only the few
// sessions that may match.
type labelFilter uint64

// unreadLabels may match any query. It is the filter of a session that has not been read or written
// since the start, because the heads in the file have no labels.
const unreadLabels labelFilter = math.MaxUint64

// bitsPerLabel makes about 1 in 2,000 sessions with two labels match in vain.
const bitsPerLabel = 4

func (x *index) filterOf(labels map[string]string) (f labelFilter) {
	for name, value := range labels {
		h := maphash.Comparable(x.seed, [2]string{name, value})
		for range bitsPerLabel {
			f |= 1 << (h % 64)
			h /= 64
		}
	}
	return f
}

func (f labelFilter) mayHave(wanted labelFilter) bool { return f&wanted == wanted }

// readLabels are those of the session of entry n at a revision.
type readLabels struct {
	n        uint32
	revision uint64
	filter   labelFilter
}

// learnLabels notes the labels that a query has read, so that the next one need not.
func (m *Machine) learnLabels(x *index, read []readLabels) {
	if len(read) == 0 {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range read {
		if e := x.at(r.n); e.revision == r.revision {
			e.labels = r.filter
		}
	}
}
