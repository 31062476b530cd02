// SPDX-License-Identifier: Apache-2.0

//go:build unix

package gate

import (
	"errors"
	"syscall"
)

// maxConnections is a third of the files that the process may have. As many may lead on to model servers, and the node needs some for its
// log and its peers.
func maxConnections() int {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		files.Cur = 1024 // what most systems begin with
	}
	return int(min(files.Cur, 1<<20) / 3) //nolint:gosec // it is small
}

func (w *observed) read(p []byte) (int, error) {
	_ = w.raw.Read(func(fd uintptr) bool { // the read below meets the same error
		waiting := nothingIn(fd)
		w.note(&w.waiting, waiting)
		return !waiting
	})
	w.note(&w.waiting, false) // after an error
	return w.Conn.Read(p)
}

// empty reports whether there is nothing to read, also while somebody waits for that.
func (w *observed) empty() (is bool) {
	_ = w.raw.Control(func(fd uintptr) { is = nothingIn(fd) }) // a connection that is closed says so
	return is
}

// nothingIn reports whether a socket has neither data nor an end nor an error to read.
func nothingIn(fd uintptr) bool {
	var b [1]byte
	_, _, err := syscall.Recvfrom(int(fd), b[:], syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
	return errors.Is(err, syscall.EAGAIN)
}
