// SPDX-License-Identifier: Apache-2.0

//go:build unix

package upstream

import (
	"errors"
	"io"
	"net"
	"syscall"
)

func (w *socket) read(p []byte) (n int, err error) {
	gone := w.raw.Read(func(fd uintptr) bool {
		w.note(&w.waiting, false)
		err = syscall.EINTR
		for errors.Is(err, syscall.EINTR) {
			n, err = syscall.Read(int(fd), p)
		}
		blocks := errors.Is(err, syscall.EAGAIN)
		if blocks {
			w.note(&w.waiting, true)
		}
		return !blocks
	})
	if gone != nil {
		w.note(&w.waiting, false)
		return 0, gone
	}
	if err != nil {
		return 0, &net.OpError{Op: "read", Net: "tcp", Err: err}
	}
	if n == 0 && len(p) > 0 {
		return 0, io.EOF
	}
	return n, nil
}

// empty reports whether there is neither data nor an end nor an error to read. It may overlap with
// read.
func (w *socket) empty() (is bool) {
	_ = w.raw.Control(func(fd uintptr) { // a closed connection is not empty
		_, _, err := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
		is = errors.Is(err, syscall.EAGAIN)
	})
	return is
}
