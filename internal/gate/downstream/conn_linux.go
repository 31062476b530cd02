// SPDX-License-Identifier: Apache-2.0

package downstream

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// maxUnsent is how much of a response the kernel takes before the client has room for it.
const maxUnsent = 128 << 10

// limitUnsent makes a write go on as soon as the client has read a little. Linux would otherwise wait
// until a third of a buffer of megabytes is free, so a slow reader would seem to have stopped.
func (a *Conn) limitUnsent() {
	conn, ok := a.Conn.(syscall.Conn)
	if !ok {
		return
	}
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // it fails only if the connection is gone
			socket := int(fd) //nolint:gosec // file descriptors are small
			_ = unix.SetsockoptInt(socket, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent)
		})
	}
}

// Poll reports, without blocking, whether the client has sent unread data and whether it has
// closed.
func (a *Conn) Poll() (readable, closed bool) {
	conn, ok := a.Conn.(syscall.Conn)
	if !ok {
		return false, false
	}
	fds := []unix.PollFd{{Events: unix.POLLIN | unix.POLLRDHUP}}
	raw, err := conn.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			fds[0].Fd = int32(fd)    //nolint:gosec // file descriptors are small
			_, _ = unix.Poll(fds, 0) // after an error no event is set
		})
	}
	return fds[0].Revents&unix.POLLIN != 0, err != nil || fds[0].Revents&^unix.POLLIN != 0
}
