// SPDX-License-Identifier: Apache-2.0

package boltfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"unsafe"

	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// partBytes is how much of a copy is read at once: nothing reads ahead past the page cache. It has
// room for a leaf with two blocks of sessions.
const partBytes = 1280 << 10

// Copy gives the bytes that Tx.WriteTo gives, in parts, and checks one bucket in them as Verify
// does. What the host does not have in memory is read past its page cache: that takes less of the
// processor, and the place of nothing else.
type Copy struct {
	tx   *bolt.Tx
	file *os.File
	// direct is file past the page cache; nil if that cannot be.
	direct *os.File
	// metas are the first two pages as of tx.
	metas  []byte
	leaves *leaves
	// part is the memory of the parts, off where the next one begins.
	part []byte
	off  int64
}

// NewCopy begins a copy as of a transaction on a file. Both stay the caller's, and must be open
// until Close. visit is called, here or by Next, for each key of the bucket in no order, with
// memory that it must not keep. Errors are its own, or say that the file is damaged or cannot be
// read. It may panic as bbolt does for damage above the bucket.
func NewCopy(tx *bolt.Tx, file *os.File, bucket *bolt.Bucket, visit func(key, value []byte) error) (*Copy, error) {
	pageSize := tx.DB().Info().PageSize
	metas := make(firstBytes, 0, 2*pageSize)
	if _, err := tx.WriteTo(&metas); len(metas) < cap(metas) {
		return nil, fmt.Errorf("build the meta pages: %w", err)
	}
	m, err := readMeta(bytes.NewReader(metas), tx.Size())
	if err != nil {
		return nil, err
	}
	c := &Copy{tx: tx, file: file, metas: metas, leaves: &leaves{}}
	if root := uint64(bucket.Root()); root == 0 { // It is so small that it has no page of its own.
		err = bucket.ForEach(visit)
	} else {
		c.leaves, err = newFile(file, m).leavesOf(root, visit)
	}
	if err != nil {
		return nil, err
	}
	c.part = pageAligned(int(min(int64(max(partBytes/pageSize, 2)*pageSize), tx.Size())))
	// Not by its name, which may be another file's by now.
	c.direct, _ = os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", file.Fd()), os.O_RDONLY|unix.O_DIRECT, 0)
	return c, nil
}

// Next returns the next part, which is good until the next call, or io.EOF. Only then was all
// checked. It must not be called after an error.
func (c *Copy) Next() ([]byte, error) {
	end := c.tx.Size()
	if most := c.off + int64(len(c.part)); most < end {
		end = c.leaves.cut(c.off, most)
	}
	part := c.part[:end-c.off]
	if len(part) == 0 {
		return nil, io.EOF
	}
	err := c.read(part)
	if errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("the file is truncated: its transaction needs %d bytes", c.tx.Size())
	}
	if err != nil {
		return nil, err
	}
	if c.off == 0 {
		copy(part, c.metas)
	}
	if err := c.leaves.pass(part, c.off); err != nil {
		return nil, err
	}
	c.off += int64(len(part))
	return part, nil
}

func (c *Copy) read(part []byte) error {
	if c.direct != nil && !InPageCache(c.tx, c.off, len(part)) {
		if _, err := c.direct.ReadAt(part, c.off); err == nil {
			return nil
		}
		c.Close() // Some file systems refuse it only now. If it is the disk, that fails again.
	}
	_, err := c.file.ReadAt(part, c.off)
	return err
}

// InPageCache reports whether size bytes of the file, from off on, are in the page cache, or true
// if the kernel cannot tell. Unlike Disk.ReadCached, it starts no read.
func InPageCache(tx *bolt.Tx, off int64, size int) bool {
	before := int(off) % os.Getpagesize()
	pages := make([]byte, (before+size-1)/os.Getpagesize()+1)
	start := tx.DB().Info().Data + uintptr(off) - uintptr(before)
	_, _, errno := unix.Syscall(unix.SYS_MINCORE, start, uintptr(before+size), uintptr(unsafe.Pointer(&pages[0])))
	return errno != 0 || !slices.ContainsFunc(pages, func(p byte) bool { return p&1 == 0 })
}

// Close lets go of what NewCopy has opened.
func (c *Copy) Close() {
	if c.direct != nil {
		_ = c.direct.Close() // only read
		c.direct = nil
	}
}

// pageAligned is memory that begins with a page, as direct reads demand it.
func pageAligned(n int) []byte {
	page := os.Getpagesize()
	b := make([]byte, n+page)
	return b[page-int(uintptr(unsafe.Pointer(&b[0]))%uintptr(page)):][:n]
}

// firstBytes takes as many as its capacity, and ends the writing then.
type firstBytes []byte

func (f *firstBytes) Write(p []byte) (int, error) {
	n := min(len(p), cap(*f)-len(*f))
	*f = append(*f, p[:n]...)
	if len(*f) == cap(*f) {
		return n, io.ErrShortWrite
	}
	return n, nil
}
