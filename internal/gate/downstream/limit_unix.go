// SPDX-License-Identifier: Apache-2.0

//go:build unix

package downstream

import "syscall"

// maxConnections is a third of the open files limit. Each may need a connection to a server, and
// the node needs files too.
func maxConnections() int {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		files.Cur = 1024 // what most systems begin with
	}
	return int(min(files.Cur, 1<<20) / 3) //nolint:gosec // it is small
}
