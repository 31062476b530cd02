// SPDX-License-Identifier: Apache-2.0

//go:build linux

package proc

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file ends a group of processes when the process that started it ends, however
// it does.

// KillPipeFD is the descriptor of the KillPipe in the process: beyond the digits that scripts use
// themselves.
const KillPipeFD = 10

// KillPipe is a pipe: a process inherits the end for reading, for which the kernel has the
// order to kill the process's group once nobody can write any more.
//
// The death signal of a parent does not do that: it reaches only the process itself and
// not, for example, the curl that it waits for. Until Hold it must do, though: start the
// process with one.
type KillPipe struct{ far, near *os.File }

// NewKillPipe makes the pipe; its owner calls Release.
func NewKillPipe() (*KillPipe, error) {
	far, near, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("create pipe: %w", err)
	}
	return &KillPipe{far: far, near: near}, nil
}

// Far is the end that the process inherits as FD.
func (l *KillPipe) Far() *os.File { return l.far }

// Hold gives the kernel its order. The leader of the group must have been started, and
// not have been waited for: its group exists.
func (l *KillPipe) Hold(group int) error {
	return errors.Join(
		l.set(unix.F_SETSIG, int(syscall.SIGKILL)),
		l.set(unix.F_SETOWN, -group),
		l.set(unix.F_SETFL, unix.O_ASYNC))
}

// Release takes the order back: what is left running lives on.
func (l *KillPipe) Release() {
	_ = l.set(unix.F_SETFL, 0)
	_ = l.far.Close()
	_ = l.near.Close()
}

func (l *KillPipe) set(what, value int) error {
	if _, err := unix.FcntlInt(l.far.Fd(), what, value); err != nil {
		return fmt.Errorf("fcntl %d: %w", what, err)
	}
	return nil
}
