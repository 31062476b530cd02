// SPDX-License-Identifier: Apache-2.0

//go:build linux

// Package priority gives this process the processor before others. A node needs little of
// it, but within a fraction of a lease.
package priority

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// offset is between the kernel's answer and a nice value: 20 for 0, 40 for -20.
const offset = 20

// normal is the nice value of before Raise; of use only once raised is set.
var (
	normal atomic.Int64
	raised atomic.Bool
)

// Raise sets the nice value (-20 to 19, lower is sooner) of all threads of this process,
// and so of those that they start, and that of its session if it leads one. It leaves a lower one
// alone. unix.EACCES or unix.EPERM: that needs CAP_SYS_NICE, or RLIMIT_NICE.
func Raise(nice int) error {
	if err := raiseThreads(nice); err != nil {
		return err
	}
	return raiseSession(nice)
}

func raiseThreads(nice int) error {
	now, err := unix.Getpriority(unix.PRIO_PROCESS, 0)
	if err != nil {
		return fmt.Errorf("read the priority: %w", err)
	}
	if offset-now <= nice {
		return nil
	}
	// Twice: a thread may be started by one that the first round has not come to.
	for range 2 {
		threads, err := os.ReadDir("/proc/self/task")
		if err != nil {
			return fmt.Errorf("list the threads: %w", err)
		}
		for _, t := range threads {
			id, err := strconv.Atoi(t.Name())
			if err == nil {
				err = unix.Setpriority(unix.PRIO_PROCESS, id, nice)
			}
			if err != nil && !errors.Is(err, unix.ESRCH) { // it has ended
				return fmt.Errorf("raise the priority: %w", err)
			}
		}
	}
	if !raised.Load() {
		Inherit(offset - now)
	}
	return nil
}

// Inherit sets Original in a process that was started by one with a raised priority.
func Inherit(original int) {
	normal.Store(int64(original))
	raised.Store(true)
}

// Original is the nice value that this process began with.
func Original() int {
	if raised.Load() {
		return int(normal.Load())
	}
	now, err := unix.Getpriority(unix.PRIO_PROCESS, 0)
	if err != nil {
		return 0
	}
	return offset - now
}

// Normal gives a process group that this process has just started the priority that this
// process began with: a model server must not get the node's.
func Normal(group int) error {
	if !raised.Load() {
		return nil
	}
	if err := unix.Setpriority(unix.PRIO_PGRP, group, int(normal.Load())); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("reset the priority of a process: %w", err)
	}
	return nil
}
