// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// willNeed has the disk read a value of a mapped file, and does not wait for it. Otherwise it reads
// a page at a time when they are touched: bbolt has told the kernel that its pages are read in no
// order.
func willNeed(value []byte) { advise(value, unix.MADV_WILLNEED) }

// pageIn is willNeed for who goes through the value now, and waits. That is a call to the kernel,
// during which others can run: in a page fault a goroutine keeps its processor. Linux knows it from
// 5.14 on.
func pageIn(value []byte) {
	willNeed(value)
	advise(value, unix.MADV_POPULATE_READ)
}

func advise(value []byte, advice uintptr) {
	page := uintptr(os.Getpagesize()) //nolint:gosec // positive
	begin := uintptr(unsafe.Pointer(unsafe.SliceData(value)))
	from := begin &^ (page - 1)
	_, _, _ = unix.Syscall(unix.SYS_MADVISE, from, begin+uintptr(len(value))-from, advice) // a hint
}
