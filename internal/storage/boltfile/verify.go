// SPDX-License-Identifier: Apache-2.0

package boltfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
)

const (
	pageHeader  = 16
	elementSize = 16
	bucketSize  = 16

	flagBranch = 0x01
	flagLeaf   = 0x02
	flagMeta   = 0x04

	// maxKeySize is bbolt's.
	maxKeySize = 32 << 10

	elementIsBucket = 0x01
	maxDepth        = 48
)

var order = binary.NativeEndian

// Visit is called for each bucket, with a nil key, and for each key in it after
// that, in order. The slices are valid during the call. An error ends the walk.
type Visit func(bucket, key []byte) error

// VisitValue is a Visit that can read the values. That of a bucket is empty.
type VisitValue func(bucket, key []byte, v Value) error

// Value is where a value is. It can be read during the call that gets it.
type Value struct {
	page page
	// end is where the value ends in the page.
	end  int64
	size int64
	// ends is told how much was read.
	ends *int64
}

// Size is how many bytes the value has.
func (v Value) Size() int64 { return v.size }

// ReadEnd fills b, which is not longer than the value, with its last bytes.
func (v Value) ReadEnd(b []byte) error {
	if int64(len(b)) > v.size {
		return fmt.Errorf("a value has %d bytes, not %d", v.size, len(b))
	}
	if len(b) == 0 {
		return nil
	}
	if v.ends != nil {
		*v.ends = max(*v.ends, int64(len(b)))
	}
	return v.page.read(b, v.end-int64(len(b)))
}

// file walks one version of a bbolt file.
type file struct {
	r    io.ReaderAt
	meta meta
	// seen has a bit for every page reached so far: a page reached twice is a cycle
	// or a shared subtree, and both are damage.
	seen []uint64
	keys VisitValue
	// free are buffers for pages that nobody looks at any more.
	free [][]byte
	// disk is r if a part of it can be asked for before it is needed, else nil.
	disk storage
	// ends is how many bytes of a value are read, as far as is known: the most so far, and a page
	// at least.
	ends int64
	// cold is how many of the next children are taken for not being in memory.
	cold int
}

func newFile(r io.ReaderAt, m meta) *file {
	f := &file{r: r, meta: m, seen: make([]uint64, m.pages/64+1), ends: m.pageSize}
	f.disk, _ = r.(storage)
	return f
}

// Verify checks the structure of a bbolt file of size bytes: everything that bbolt follows blindly,
// which is page numbers, kinds, positions, sizes and the order of keys, and that each page is
// filled as bbolt fills it, without a gap, so that a page cannot have lost or gained an element. It
// takes memory for one page at each level, or up to 1 MiB there if r is a Disk, and a bit for each
// page, reads every page in use but not the values on overflow pages, and knows nothing of what the
// values are: those need checksums of their own.
//
// It does not notice a page that is taken for an older version of itself. Buckets in buckets, which
// hastate does not make, are refused.
func Verify(r io.ReaderAt, size int64, keys Visit) error {
	return VerifyValues(r, size, func(bucket, key []byte, v Value) error {
		var last [1]byte // It is there, then.
		if err := v.ReadEnd(last[:min(v.size, 1)]); err != nil {
			return err
		}
		return keys(bucket, key)
	})
}

// VerifyValues is Verify for somebody who reads values on the way. It does not read those on
// overflow pages itself.
func VerifyValues(r io.ReaderAt, size int64, keys VisitValue) error {
	m, err := readMeta(r, size)
	if err != nil {
		return err
	}
	if need := int64(m.pages) * m.pageSize; size < need {
		return fmt.Errorf("the file is truncated: %d bytes, its last transaction needs %d", size, need)
	}
	f := newFile(r, m)
	f.keys = keys
	return f.tree(m.root, func(flags uint32, name []byte, v Value) error {
		if flags != elementIsBucket {
			return fmt.Errorf("the root holds %q, which is not a bucket", name)
		}
		value := make([]byte, v.size)
		if err := v.ReadEnd(value); err != nil {
			return err
		}
		return f.bucket(name, value)
	})
}

// bucket walks one bucket given its value in the root: root page and sequence,
// followed by the only page itself if the root page is 0.
func (f *file) bucket(name, value []byte) error {
	if len(value) < bucketSize {
		return fmt.Errorf("bucket %q has %d bytes", name, len(value))
	}
	if err := f.keys(name, nil, Value{}); err != nil {
		return err
	}
	visit := func(flags uint32, key []byte, v Value) error {
		if flags != 0 {
			return fmt.Errorf("bucket %q holds %q of kind %#x", name, key, flags)
		}
		return f.keys(name, key, v)
	}
	if root := order.Uint64(value); root != 0 {
		if err := f.tree(root, visit); err != nil {
			return fmt.Errorf("bucket %q: %w", name, err)
		}
		return nil
	}
	w := walk{file: f, visit: visit}
	if err := w.inline(value[bucketSize:]); err != nil {
		return fmt.Errorf("bucket %q: %w", name, err)
	}
	return nil
}

func (f *file) tree(root uint64, visit func(flags uint32, key []byte, v Value) error) error {
	w := walk{file: f, visit: visit}
	return w.node(root, nil, nil, nil, 0)
}

// walk visits the leaves of one tree in the order of their keys.
type walk struct {
	file  *file
	visit func(flags uint32, key []byte, v Value) error
	// putOff is asked before a page is read whether somebody else sees to it; nil: nobody does.
	putOff func(id uint64, lo, hi []byte, depth int) bool
}

// node checks a page whose keys must lie in [lo, hi); nil is unbounded. head is what was read of
// it, or nil.
func (w *walk) node(id uint64, head, lo, hi []byte, depth int) error {
	if depth > maxDepth {
		return fmt.Errorf("page %d is deeper than %d levels", id, maxDepth)
	}
	if w.putOff != nil && w.putOff(id, lo, hi, depth) {
		return nil
	}
	p, err := w.file.open(id, head)
	if err != nil {
		return err
	}
	defer func() { w.file.free = append(w.file.free, p.head) }()
	switch flags := order.Uint16(p.head[8:]); flags {
	case flagBranch:
		return w.branch(p, lo, hi, depth)
	case flagLeaf:
		if err := w.leaf(p, lo, hi); err != nil {
			return fmt.Errorf("page %d: %w", id, err)
		}
		return nil
	default:
		return fmt.Errorf("page %d is of kind %#x, neither branch nor leaf", id, flags)
	}
}

func (w *walk) branch(p *filePage, lo, hi []byte, depth int) error {
	count := int64(order.Uint16(p.head[10:]))
	if count == 0 {
		return fmt.Errorf("branch page %d is empty", p.id)
	}
	table, err := p.at(pageHeader, count*elementSize)
	if err != nil {
		return err
	}
	keys := make([][]byte, count)
	next := pageHeader + count*elementSize
	for i := range keys {
		e := table[i*elementSize:]
		keys[i], err = keyAt(p, i, order.Uint32(e), order.Uint32(e[4:]), next)
		if err != nil {
			return fmt.Errorf("branch page %d: %w", p.id, err)
		}
		next += int64(len(keys[i]))
		if err := inOrder(keys[i], prior(keys, i, lo), hi, i == 0); err != nil {
			return fmt.Errorf("branch page %d, key %d: %w", p.id, i, err)
		}
	}
	below := w.file.childrenOf(table)
	for i := range keys {
		upper := hi
		if i+1 < len(keys) {
			upper = keys[i+1]
		}
		if err := w.node(order.Uint64(table[i*elementSize+8:]), below.take(i), keys[i], upper, depth+1); err != nil {
			return err
		}
	}
	return nil
}

// keyAt reads the key of element i. bbolt writes keys and values one after the
// other, from the end of the table of elements on: so the first position says how
// many elements there are, and each one how long the element before it is.
func keyAt(p page, i int, pos, size uint32, next int64) ([]byte, error) {
	off := pageHeader + int64(i)*elementSize + int64(pos)
	if off != next {
		return nil, fmt.Errorf("key %d is at position %d, but the one before it ends at %d", i, off, next)
	}
	if size == 0 || size > maxKeySize {
		return nil, fmt.Errorf("key %d has %d bytes", i, size)
	}
	return p.at(off, int64(size))
}

// inline checks the page that a small bucket consists of, which it fills.
func (w *walk) inline(p bytesPage) error {
	head, err := p.at(0, pageHeader)
	if err != nil {
		return err
	}
	if flags := order.Uint16(head[8:]); flags != flagLeaf {
		return fmt.Errorf("its page is of kind %#x, not a leaf", flags)
	}
	end, err := w.elements(p, nil, nil)
	if err == nil && end != int64(len(p)) {
		return fmt.Errorf("its page has %d bytes, its elements end at %d", len(p), end)
	}
	return err
}

func (w *walk) leaf(p *filePage, lo, hi []byte) error {
	end, err := w.elements(p, lo, hi)
	if err != nil || end > pageHeader {
		return err
	}
	// Only an empty bucket has an empty leaf. bbolt fills the rest of a page with
	// zeros; an element begins with something else.
	rest, err := p.at(pageHeader, elementSize)
	if err == nil && !bytes.Equal(rest, make([]byte, elementSize)) {
		return fmt.Errorf("its element count is 0 but it has elements")
	}
	return err
}

// elements checks the elements of a leaf page and returns where they end.
func (w *walk) elements(p page, lo, hi []byte) (int64, error) {
	head, err := p.at(0, pageHeader)
	if err != nil {
		return 0, err
	}
	count := int64(order.Uint16(head[10:]))
	table, err := p.at(pageHeader, count*elementSize)
	if err != nil {
		return 0, err
	}
	keys := make([][]byte, count)
	next := pageHeader + count*elementSize
	for i := range keys {
		e := table[i*elementSize:]
		flags := order.Uint32(e)
		size := int64(order.Uint32(e[12:]))
		keys[i], err = keyAt(p, i, order.Uint32(e[4:]), order.Uint32(e[8:]), next)
		if err != nil {
			return 0, err
		}
		if err := inOrder(keys[i], prior(keys, i, lo), hi, i == 0); err != nil {
			return 0, fmt.Errorf("key %d: %w", i, err)
		}
		// Values are checked where they lie. What is in them is checked by its own sums afterwards.
		next += int64(len(keys[i]))
		if next+size > p.bytes() {
			return 0, fmt.Errorf("value %d ends at %d, outside of the page of %d bytes", i, next+size, p.bytes())
		}
		err := w.visit(flags, keys[i], Value{page: p, end: next + size, size: size, ends: &w.file.ends})
		if err != nil {
			return 0, err
		}
		next += size
	}
	return next, nil
}

func prior(keys [][]byte, i int, lo []byte) []byte {
	if i == 0 {
		return lo
	}
	return keys[i-1]
}

// inOrder checks a key against its lower neighbour, which it may equal only if it
// is the first of its page, and against the first key after its page.
func inOrder(key, below, above []byte, first bool) error {
	if c := bytes.Compare(key, below); below != nil && (c < 0 || c == 0 && !first) {
		return fmt.Errorf("%x does not come after %x", key, below)
	}
	if above != nil && bytes.Compare(key, above) >= 0 {
		return fmt.Errorf("%x does not come before %x", key, above)
	}
	return nil
}
