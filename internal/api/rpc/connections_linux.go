// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"net"

	"golang.org/x/sys/unix"
)

// maxConnections is a quarter of the files that the process may have. A gate may take two thirds,
// and a log that cannot open a file ends the node.
func maxConnections() int {
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil {
		files.Cur = 1024 // what most systems begin with
	}
	return int(max(min(files.Cur/4, connectionsCap), evictedShare)) //nolint:gosec // it is small
}

// silence is for how many milliseconds a connection has carried nothing either way; 0 if the kernel
// does not say.
func silence(conn *net.TCPConn) (ms uint32, open bool) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, false
	}
	err = raw.Control(func(fd uintptr) {
		//nolint:gosec // a descriptor
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			ms = min(info.Last_data_recv, info.Last_data_sent)
		}
	})
	return ms, err == nil
}
