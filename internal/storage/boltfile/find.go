// SPDX-License-Identifier: Apache-2.0

package boltfile

import (
	"bytes"
	"sort"
)

// Bucket is one of a file that bbolt has open. To look for a key by bbolt is to wait for the disk
// in the middle of an instruction if the pages are not in memory, where Go can do nothing else
// meanwhile.
type Bucket struct {
	// Read fills b with what is at off, and reports whether it could.
	Read func(b []byte, off int64) bool
	// PageSize and Root, the first page of the bucket, are those of a transaction that is still
	// open.
	PageSize int
	Root     uint64
}

// Find returns where the value of a key begins in the file. It reads what bbolt reads to find it,
// and trusts none of that.
func (b Bucket) Find(key []byte) (off int64, found bool) {
	page := make([]byte, b.PageSize)
	for id, depth := b.Root, 0; depth < maxDepth && id < 1<<32; depth++ {
		start := int64(id) * int64(b.PageSize) //nolint:gosec // limited
		if !b.Read(page, start) {
			return 0, false
		}
		isLeaf := order.Uint16(page[8:]) == flagLeaf
		count := int(order.Uint16(page[10:]))
		if pageHeader+count*elementSize > len(page) {
			return 0, false
		}
		// The last element that is not above the key.
		i := sort.Search(count, func(i int) bool {
			return bytes.Compare(b.key(page, start, i, isLeaf, len(key)), key) > 0
		}) - 1
		if i < 0 {
			return 0, false
		}
		e := page[pageHeader+i*elementSize:]
		if !isLeaf {
			id = order.Uint64(e[8:])
			continue
		}
		at := start + int64(pageHeader+i*elementSize) + int64(order.Uint32(e[4:]))
		return at + int64(order.Uint32(e[8:])), bytes.Equal(b.key(page, start, i, isLeaf, len(key)), key)
	}
	return 0, false
}

// key returns the first bytes of the key of element i, at most most and one more: who compares
// needs no others. It is empty if it cannot be read.
func (b Bucket) key(page []byte, start int64, i int, isLeaf bool, most int) []byte {
	at := pageHeader + i*elementSize
	pos := order.Uint32(page[at:])
	size := order.Uint32(page[at+4:])
	if isLeaf {
		pos = order.Uint32(page[at+4:])
		size = order.Uint32(page[at+8:])
	}
	from := int64(at) + int64(pos)
	n := min(int64(size), int64(most)+1)
	if from+n <= int64(len(page)) {
		return page[from : from+n]
	}
	key := make([]byte, n) // behind the values before it
	if !b.Read(key, start+from) {
		return nil
	}
	return key
}
