// SPDX-License-Identifier: Apache-2.0

package downstream

import (
	"syscall"

	"golang.org/x/sys/unix"
)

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
