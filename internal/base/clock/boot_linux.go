// SPDX-License-Identifier: Apache-2.0

package clock

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// bootTime reads the clock. It panics if the kernel has no CLOCK_BOOTTIME (before
// Linux 2.6.39): without it no lease can be kept.
func bootTime() Instant {
	var ts unix.Timespec
	// Raw: Go need not prepare for a call that waits, as unix.ClockGettime has it.
	_, _, errno := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&ts)), 0)
	if errno != 0 { //nolint:gosec // the kernel fills it
		panic("clock: CLOCK_BOOTTIME is not available: " + errno.Error())
	}
	return Instant(ts.Nano())
}
