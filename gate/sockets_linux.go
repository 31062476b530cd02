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

// silent is for how long the other end has confirmed nothing of what was sent, 0 if all is confirmed, or it has no room: it is asked
// more and more rarely then whether it has. Keepalive sees to it that one that had nothing to confirm is not taken for a lost one.
func (w *observed) silent() (silent time.Duration, open bool) {
	err := w.raw.Control(func(fd uintptr) {
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		if err == nil && info.Unacked > 0 && info.Snd_wnd > 0 {
			silent = time.Duration(info.Last_ack_recv) * time.Millisecond
		}
	})
	return silent, err == nil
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
