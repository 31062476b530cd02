// SPDX-License-Identifier: Apache-2.0

package upstream

import (
	"errors"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/base/sockets"
)

// keepAliveProbes is after how many missed probes the kernel closes a connection. Peers.Run does so
// sooner, unless this host's link is down.
const keepAliveProbes = 60

// Silence implements sockets.Monitored.
func (w *socket) Silence() (silence sockets.Silence, open bool) {
	err := w.raw.Control(func(fd uintptr) {
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			silence = sockets.Silence{Unacknowledged: unacknowledgedFor(info), MissedProbes: int(info.Probes)}
		}
	})
	return silence, err == nil
}

// unacknowledgedFor is 0 if the receiver has no room, because TCP then probes it more and more
// rarely. Unsent data counts too: after a change of this host's address, nothing leaves it.
func unacknowledgedFor(info *unix.TCPInfo) time.Duration {
	if info.Unacked == 0 && info.Notsent_bytes == 0 || info.Snd_wnd == 0 {
		return 0
	}
	return time.Duration(info.Last_ack_recv) * time.Millisecond
}

// setAckTimeout makes a dialer's connections fail when sent data is not acknowledged within limit,
// unless that is 0.
func setAckTimeout(dialer *net.Dialer, limit time.Duration) {
	dialer.Control = func(_, _ string, conn syscall.RawConn) error {
		var err error
		gone := conn.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(limit.Milliseconds()))
		})
		return errors.Join(gone, err)
	}
}
