// SPDX-License-Identifier: Apache-2.0

//go:build unix

package upstream

import (
	"errors"
	"syscall"
)

func (w *socket) read(p []byte) (int, error) {
	_ = w.raw.Read(func(fd uintptr) bool { // the read below meets the same error
		waiting := nothingIn(fd)
		w.note(&w.waiting, waiting)
		return !waiting
	})
	w.note(&w.waiting, false) // after an error
	return w.Conn.Read(p)
}

// empty reports whether there is nothing to read. It may overlap with read.
func (w *socket) empty() (is bool) {
	_ = w.raw.Control(func(fd uintptr) { is = nothingIn(fd) }) // a connection that is closed says so
	return is
}

// nothingIn reports whether a socket has neither data nor an end nor an error to read.
func nothingIn(fd uintptr) bool {
	var b [1]byte
	_, _, err := syscall.Recvfrom(int(fd), b[:], syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
	return errors.Is(err, syscall.EAGAIN)
}
