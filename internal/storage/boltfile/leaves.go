// SPDX-License-Identifier: Apache-2.0

package boltfile

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
)

// maxLeafBytes bounds the memory for one leaf. bbolt splits one that has more than four large
// values.
const maxLeafBytes = 64 << 20

// leaves checks those of one bucket while the bytes of its file go by. They are nearly all of a
// large file, which so is read once, and in order.
type leaves struct {
	walk walk
	// awaited have not gone by yet, in the order of the file.
	awaited []awaitedLeaf
	// current is the first of them once it has begun. gathered is what has come of it, if that was
	// not all at once.
	current  *filePage
	gathered []byte
}

// awaitedLeaf is a page whose keys must lie in [lo, hi).
type awaitedLeaf struct {
	id uint64
	lo []byte
	hi []byte
}

// leavesOf checks the branches of a bucket, and finds its leaves by them.
func (f *file) leavesOf(root uint64, visit func(key, value []byte) error) (*leaves, error) {
	leafDepth, err := f.depth(root)
	if err != nil {
		return nil, err
	}
	l := &leaves{}
	l.walk = walk{
		file: f,
		visit: func(flags uint32, key []byte, v Value) error {
			if flags != 0 {
				return fmt.Errorf("key %x is of kind %#x", key, flags)
			}
			if l.current == nil {
				return fmt.Errorf("key %x is in a leaf above the others", key)
			}
			return visit(key, l.current.head[v.end-v.size:v.end])
		},
		putOff: func(id uint64, lo, hi []byte, depth int) bool {
			if depth == leafDepth && id < f.meta.pages {
				l.awaited = append(l.awaited, awaitedLeaf{id, bytes.Clone(lo), bytes.Clone(hi)})
				return true
			}
			return false
		},
	}
	if err := l.walk.node(root, nil, nil, nil, 0); err != nil {
		return nil, err
	}
	slices.SortFunc(l.awaited, func(a, b awaitedLeaf) int { return cmp.Compare(a.id, b.id) })
	return l, nil
}

// depth is that of the first leaf of a tree, and so of all.
func (f *file) depth(id uint64) (depth int, err error) {
	var head [pageHeader + elementSize]byte
	for ; depth < maxDepth && id < f.meta.pages; depth++ { // The walk refuses what goes beyond.
		if _, err := f.r.ReadAt(head[:], int64(id)*f.meta.pageSize); err != nil {
			return 0, fmt.Errorf("read page %d: %w", id, err)
		}
		if order.Uint16(head[8:]) != flagBranch {
			break
		}
		id = order.Uint64(head[pageHeader+8:])
	}
	return depth, nil
}

// cut is where pages that begin at off had best end, at most at end: where the last leaf begins
// that does so among them. One that is cut in two has to be gathered.
func (l *leaves) cut(off, end int64) int64 {
	best := end
	for _, leaf := range l.awaited {
		begins := int64(leaf.id) * l.walk.file.meta.pageSize
		if begins > end {
			break
		}
		if begins > off {
			best = begins
		}
	}
	return best
}

// pass takes the next whole pages of the file, which begin at off. It does not keep them.
func (l *leaves) pass(pages []byte, off int64) error {
	for len(l.awaited) > 0 {
		next := l.awaited[0]
		at := int64(next.id)*l.walk.file.meta.pageSize + int64(len(l.gathered)) - off
		if at >= int64(len(pages)) {
			return nil
		}
		if at < 0 {
			return fmt.Errorf("page %d is used twice", next.id)
		}
		if err := l.begin(next.id, pages[at:]); err != nil {
			return err
		}
		p := l.current
		p.head = pages[at:min(int64(len(pages)), at+p.size-int64(len(l.gathered)))]
		if int64(len(p.head)) < p.size {
			l.gathered = append(l.gathered, p.head...)
			p.head = l.gathered
			if int64(len(p.head)) < p.size {
				return nil
			}
		}
		if err := l.walk.leaf(p, next.lo, next.hi); err != nil {
			return fmt.Errorf("page %d: %w", next.id, err)
		}
		l.awaited = l.awaited[1:]
		l.current = nil
		l.gathered = l.gathered[:0]
	}
	return nil
}

// begin makes a leaf the current one, unless it is.
func (l *leaves) begin(id uint64, head []byte) (err error) {
	if l.current != nil {
		return nil
	}
	l.current, err = l.walk.file.open(id, head)
	if err != nil {
		return err
	}
	if flags := order.Uint16(head[8:]); flags != flagLeaf || l.current.size > maxLeafBytes {
		return fmt.Errorf("page %d, of kind %#x and %d bytes, is not the expected leaf", id, flags, l.current.size)
	}
	return nil
}
