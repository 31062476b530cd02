// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// minProgressBytes is more than a heartbeat takes on the wire, and less than one TCP segment.
const minProgressBytes = 1024

// watchProgress returns a function that reports whether the peer's kernel has acknowledged more than
// a heartbeat's worth of bytes since this call. It is always false if conn is not TCP.
func watchProgress(conn net.Conn) func() bool {
	before := bytesAcked(conn)
	return func() bool { return bytesAcked(conn) > before+minProgressBytes }
}

func bytesAcked(conn net.Conn) (acked uint64) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return 0
	}
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // a closed connection makes no progress
			if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil { //nolint:gosec // a file descriptor
				acked = info.Bytes_acked
			}
		})
	}
	return acked
}
