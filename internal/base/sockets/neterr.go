// SPDX-License-Identifier: Apache-2.0

package sockets

import (
	"errors"
	"runtime"
	"syscall"
)

// This file classifies network errors on every system that hactl runs on.

// wsaConnRefused is Winsock's WSAECONNREFUSED. On Windows, syscall.ECONNREFUSED is a value that Go
// invents and no call returns.
const wsaConnRefused = syscall.Errno(10061)

// Refused reports whether a connection failed because nothing listens on the port.
func Refused(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || runtime.GOOS == "windows" && errors.Is(err, wsaConnRefused)
}
