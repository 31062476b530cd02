// SPDX-License-Identifier: Apache-2.0

package seglog

import (
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// blockBytes is what is written at once at least: what disks and file systems have no need to
	// read first.
	blockBytes = 4096
	// maxKeptBytes bounds the memory that a huge append leaves.
	maxKeptBytes = 4 << 20
)

// openDirect opens a file for writes that go past the page cache, and are durable when they return:
// one system call, and with disks that can do it one command. nil: its file system cannot. Some say
// so only when they are written to.
func openDirect(path string) *os.File {
	f, err := os.OpenFile(path, os.O_RDWR|unix.O_DIRECT|unix.O_DSYNC, fileMode)
	if err != nil {
		return nil
	}
	var on unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &on); err != nil || !keepsDSync(&on) {
		_ = f.Close() // nothing was written to it
		return nil
	}
	return f
}

// keepsDSync reports whether a file system can be relied on for O_DSYNC. The kernel does not sync
// direct writes to one in user space (FUSE, and virtiofs with it), and leaves the flag to that,
// which may ignore it. An fdatasync gets there.
func keepsDSync(on *unix.Statfs_t) bool { return on.Type != unix.FUSE_SUPER_MAGIC }

// alignedBytes is memory that begins with a block, as direct writes demand it.
func alignedBytes(n int) []byte {
	b := make([]byte, n+blockBytes)
	over := int(uintptr(unsafe.Pointer(unsafe.SliceData(b))) % blockBytes) //nolint:gosec // only its alignment
	return b[blockBytes-over:][:n]
}

// blocks lays appends out over whole blocks. It knows the beginning of the one in which the next
// append begins, and writes it again with it, as the page cache does.
type blocks struct{ buf []byte }

// begin takes what a file has before the sector at which the next append begins.
func (b *blocks) begin(file []byte, sectors uint32) {
	end := int(sectors) * sectorBytes
	b.room(blockBytes)
	copy(b.buf, file[end/blockBytes*blockBytes:end])
}

// room makes the memory larger if need be, and keeps the first block.
func (b *blocks) room(n int) {
	if len(b.buf) >= n {
		return
	}
	old := b.buf
	b.buf = alignedBytes(n)
	copy(b.buf, old[:min(len(old), blockBytes)])
}

// write puts sectors at a position of a file. What follows them in their last block becomes zeros:
// nothing lies there yet. A file that ends within that block gets longer by the rest of it.
func (b *blocks) write(to *os.File, sectors []byte, at int64) error {
	kept := int(at % blockBytes)
	end := kept + len(sectors)
	whole := (end + blockBytes - 1) / blockBytes * blockBytes
	b.room(whole)
	copy(b.buf[kept:], sectors)
	clear(b.buf[end:whole])
	if _, err := to.WriteAt(b.buf[:whole], at-int64(kept)); err != nil {
		return err
	}
	copy(b.buf, b.buf[end/blockBytes*blockBytes:end])
	if len(b.buf) > maxKeptBytes {
		b.buf = append(alignedBytes(blockBytes)[:0], b.buf[:blockBytes]...)
	}
	return nil
}
