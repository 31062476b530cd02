// SPDX-License-Identifier: Apache-2.0

//go:build unix

package upstream

import (
	"errors"
	"io"
	"net"
	"syscall"
)

// readCall is the state of a read. A closure would cost three allocations for each token of a stream.
type readCall struct {
	// try is socket.tryRead, once the first read has begun.
	try  func(fd uintptr) bool
	into []byte
	n    int
	err  error
}

func (w *socket) read(p []byte) (int, error) {
	call := &w.reading
	if call.try == nil {
		call.try = w.tryRead
	}
	call.into = p
	gone := w.raw.Read(call.try)
	call.into = nil

	switch {
	case gone != nil:
		w.note(&w.waiting, false)
		return 0, gone
	case call.err != nil:
		return 0, &net.OpError{Op: "read", Net: "tcp", Err: call.err}
	case call.n == 0 && len(p) > 0:
		return 0, io.EOF
	}
	return call.n, nil
}

// tryRead reads without blocking, and reports whether the socket had anything.
func (w *socket) tryRead(fd uintptr) bool {
	call := &w.reading
	w.note(&w.waiting, false)
	call.err = syscall.EINTR
	for errors.Is(call.err, syscall.EINTR) {
		call.n, call.err = syscall.Read(int(fd), call.into)
	}
	blocks := errors.Is(call.err, syscall.EAGAIN)
	if blocks {
		w.note(&w.waiting, true)
	}
	return !blocks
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
