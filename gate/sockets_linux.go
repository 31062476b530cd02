// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// poll reports, without blocking, whether the client has sent unread data and whether it has closed.
func (a *admitted) poll() (readable, closed bool) {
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

// silent returns for how long the other end has acknowledged nothing of what is waiting for it.
func (w *observed) silent() (silent time.Duration, open bool) {
	err := w.raw.Control(func(fd uintptr) {
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			silent = unacknowledgedFor(info)
		}
	})
	return silent, err == nil
}

// unacknowledgedFor is 0 if the receiver has no room, because TCP then probes it more and more rarely.
// Unsent data counts too: after a change of this host's address, nothing leaves it.
func unacknowledgedFor(info *unix.TCPInfo) time.Duration {
	if info.Unacked == 0 && info.Notsent_bytes == 0 || info.Snd_wnd == 0 {
		return 0
	}
	return time.Duration(info.Last_ack_recv) * time.Millisecond
}

// limitUnconfirmed makes a dialer's connections fail when sent data is not acknowledged within limit, unless that is 0.
func limitUnconfirmed(dialer *net.Dialer, limit time.Duration) {
	dialer.Control = func(_, _ string, conn syscall.RawConn) error {
		var err error
		gone := conn.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(limit.Milliseconds()))
		})
		return errors.Join(gone, err)
	}
}
