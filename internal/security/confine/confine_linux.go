// SPDX-License-Identifier: Apache-2.0

package confine

import (
	"errors"
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

// HideProcess keeps the user's other processes from reading this one's environment, memory and open
// files in /proc. It also turns core dumps off, and makes the files in /proc/self read-only.
func HideProcess() {
	_ = unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0) // it fails only for another value
}

// Thread keeps the calling thread, and all that it starts, from reading any other process's
// environment, memory and open files. The thread must never be unlocked.
//
// It does so with a Landlock domain that allows all access to files. Such a domain forbids mounts,
// and needs no_new_privs. So Thread does nothing outside a sandbox that already has both limits, as
// the packaged units do. Programs such as sudo and apptainer keep working there.
func Thread() error {
	if !inSandbox() {
		return nil
	}
	root, err := unix.Open("/", unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(root) }()

	// A domain must handle some right. This one is denied even if it is not handled.
	const right = unix.LANDLOCK_ACCESS_FS_REFER
	handled := unix.LandlockRulesetAttr{Handled_access_fs: right}
	ruleset, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET,
		uintptr(unsafe.Pointer(&handled)), unsafe.Sizeof(handled), 0) //nolint:gosec // the kernel only reads it
	if errno != 0 {
		return fmt.Errorf("that needs Linux 5.19 or later, with Landlock: %w", errno)
	}
	defer func() { _ = unix.Close(int(ruleset)) }()

	everywhere := unix.LandlockPathBeneathAttr{Allowed_access: right, Parent_fd: int32(root)} //nolint:gosec // a file
	_, _, errno = unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, ruleset, unix.LANDLOCK_RULE_PATH_BENEATH,
		uintptr(unsafe.Pointer(&everywhere)), 0, 0, 0) //nolint:gosec // the kernel only reads it
	if errno != 0 {
		return fmt.Errorf("add a Landlock rule: %w", errno)
	}
	_, _, errno = unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, ruleset, 0, 0)
	if errno != 0 {
		return fmt.Errorf("enter a Landlock domain: %w", errno)
	}
	return nil
}

// inSandbox reports whether this process can gain neither privileges nor a user namespace.
func inSandbox() bool {
	noNewPrivileges, _ := unix.PrctlRetInt(unix.PR_GET_NO_NEW_PRIVS, 0, 0, 0, 0) // it cannot fail
	// A process with several threads never gets a namespace. The error is EINVAL, unless a filter
	// forbids the call.
	return noNewPrivileges == 1 && errors.Is(unix.Unshare(unix.CLONE_NEWUSER), unix.EPERM)
}
