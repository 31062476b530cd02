// SPDX-License-Identifier: Apache-2.0

package confine

import (
	"errors"

	"golang.org/x/sys/unix"
)

// markLimit is 0 in a confined process. Linux ignores this limit, but passes it on to all
// descendants, and lets none of them raise it.
const markLimit = unix.RLIMIT_LOCKS

// MayBeConfined reports whether the process that has connected a Unix socket is confined, or has exited
// and so may have been. A process that this one may not inspect, as of another user, is not confined.
func MayBeConfined(socket, pid int) bool {
	var limit unix.Rlimit
	err := unix.Prlimit(pid, markLimit, nil, &limit)
	if errors.Is(err, unix.ESRCH) || err == nil && limit.Max == 0 {
		return true
	}

	// The number may have passed to another process. Linux can tell since 6.5.
	peer, err := unix.GetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_PEERPIDFD)
	if err != nil {
		return errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL)
	}
	defer func() { _ = unix.Close(peer) }()
	return errors.Is(unix.PidfdSendSignal(peer, 0, nil, 0), unix.ESRCH)
}
