// SPDX-License-Identifier: Apache-2.0

package boltfile

import (
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// storage is a file of which only a part is in memory. A walk through it asks for pages before
// their turn: the values of a large file lie far apart, and who waited for each would mostly wait.
// A cluster with a million sessions took 2 seconds longer to start when its hosts had been
// restarted, too.
type storage interface {
	io.ReaderAt
	// ReadCached fills b if that surely needs no disk.
	ReadCached(b []byte, off int64) bool
	// willNeed has the disk read n bytes from off on, and does not wait for it.
	willNeed(off, n int64)
}

// Disk is a file for Verify and VerifyValues that the disk reads ahead.
type Disk struct{ *os.File }

// ReadCached fills b if that surely needs no disk.
func (d Disk) ReadCached(b []byte, off int64) bool {
	// Some file systems know nothing of the flag. Network ones are among them, where to wait costs
	// most.
	n, _ := unix.Preadv2(int(d.Fd()), [][]byte{b}, off, unix.RWF_NOWAIT)
	return n == len(b)
}

// Tells reports whether the file system says what is in memory: ReadCached fails for all of it
// otherwise, as on tmpfs and overlayfs.
func (d Disk) Tells() bool {
	_, err := unix.Preadv2(int(d.Fd()), [][]byte{make([]byte, 1)}, 0, unix.RWF_NOWAIT)
	return !errors.Is(err, unix.EOPNOTSUPP)
}

func (d Disk) willNeed(off, n int64) {
	// A hint: an error changes nothing.
	_ = unix.Fadvise(int(d.Fd()), off, n, unix.FADV_WILLNEED)
}

const (
	// askAhead is how many children before its turn the disk is asked for the first page of a child
	// of a branch page, and lookAhead how many before it for the ends of the values there.
	askAhead, lookAhead = 64, 32
	// maxAheadBytes bounds the pages that are read early, but for one: those of a damaged file may
	// be large.
	maxAheadBytes = 1 << 20
	// coldPages are taken for cold when one of them is: to try each would cost a read more.
	coldPages = 16
)

// children are those of one branch page, in the order in which they are walked.
type children struct {
	file *file
	all  []child
	// asked is how many of them have been asked for.
	asked int
	// looked is how many have been checked.
	looked int
}

type child struct {
	page uint64
	// head is the first page, nil if it was not read yet.
	head []byte
}

// childrenOf takes the elements of a branch page.
func (f *file) childrenOf(table []byte) *children {
	c := &children{file: f}
	if f.disk == nil {
		return c
	}
	for ; len(table) >= elementSize; table = table[elementSize:] {
		c.all = append(c.all, child{page: order.Uint64(table[8:])})
	}
	return c
}

// take returns the first page of a child if it was read, for the caller to keep. What cannot be
// read is left to the caller, who knows what to say.
func (c *children) take(i int) []byte {
	if c.file.disk == nil {
		return nil
	}
	most := max(int(maxAheadBytes/c.file.meta.pageSize), 1)
	for ; c.asked < min(i+askAhead, i+most, len(c.all)); c.asked++ {
		c.ask(&c.all[c.asked])
	}
	for ; c.looked < min(i+lookAhead, i+most, len(c.all)); c.looked++ {
		c.look(&c.all[c.looked])
	}
	head := c.all[i].head
	c.all[i].head = nil
	return head
}

func (c *children) ask(one *child) {
	f := c.file
	if one.page >= f.meta.pages {
		return
	}
	start := int64(one.page) * f.meta.pageSize //nolint:gosec // limited
	if f.cold == 0 {
		head := f.buffer()
		if f.disk.ReadCached(head, start) {
			one.head = head
			return
		}
		f.free = append(f.free, head)
		f.cold = coldPages
	}
	f.cold--
	// Mostly the end of the child before it is just before it, and comes in the same read.
	before := min(f.ends+f.meta.pageSize, start)
	f.disk.willNeed(start-before, before+f.meta.pageSize)
}

// look asks for the ends of the values of a leaf. Its first page says nothing of whether they are
// in memory: those who read sessions need that, and not the ends.
func (c *children) look(one *child) {
	f := c.file
	if one.page >= f.meta.pages {
		return
	}
	start := int64(one.page) * f.meta.pageSize //nolint:gosec // limited
	if one.head == nil {
		head := f.buffer()
		if _, err := f.disk.ReadAt(head, start); err != nil {
			f.free = append(f.free, head)
			return
		}
		one.head = head
	}
	head := one.head
	if order.Uint16(head[8:]) != flagLeaf {
		return
	}
	// Nothing of this was checked yet: whatever it says, it is asked for and no more.
	table := head[pageHeader:]
	for i := range min(int(order.Uint16(head[10:])), len(table)/elementSize) {
		e := table[i*elementSize:]
		end := int64(pageHeader+i*elementSize) + int64(order.Uint32(e[4:])) + int64(order.Uint32(e[8:])) +
			int64(order.Uint32(e[12:]))
		if end > f.meta.pageSize {
			f.disk.willNeed(start+max(end-f.ends, 0), f.ends)
		}
	}
}
