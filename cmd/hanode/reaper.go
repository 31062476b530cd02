// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
)

// forwarded are the signals that the program handles or that an operator sends to stop it.
var forwarded = []os.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2}

// superviseAsInit runs this executable again with argv, forwards signals to it, and reaps every process
// that exits. It returns the program's exit code, or 128 plus the signal that killed it. With an
// error the code is 1.
//
// The program runs in a child process. Reaping inside the program itself would race with
// os/exec for the exit status of hooks and of the model server.
func superviseAsInit(argv []string) (code int, err error) {
	self, err := os.Executable()
	if err != nil {
		return 1, fmt.Errorf("run as PID 1: find the executable (is /proc mounted?): %w", err)
	}
	signals, exits := make(chan os.Signal, len(forwarded)), make(chan os.Signal, 1)
	for _, s := range forwarded {
		if !signal.Ignored(s) { // the child inherits what nohup has set
			signal.Notify(signals, s)
		}
	}
	defer signal.Stop(signals)
	signal.Notify(exits, syscall.SIGCHLD)
	defer signal.Stop(exits)
	pid, err := syscall.ForkExec(self, argv, &syscall.ProcAttr{
		Env: os.Environ(), Files: []uintptr{0, 1, 2},
		// In our process group the child would get a Ctrl-C twice, and skip its graceful shutdown.
		Sys: &syscall.SysProcAttr{Setsid: true},
	})
	if err != nil {
		return 1, fmt.Errorf("run as PID 1: start %s: %w", self, err)
	}
	for {
		select {
		case s := <-signals:
			_ = syscall.Kill(pid, s.(syscall.Signal)) // the PID is valid until reap returns it
		case <-exits:
			if code, exited, err := reap(pid); exited {
				return code, err
			}
		}
	}
}

// reap collects all exited children, and reports whether the process pid is among them.
func reap(pid int) (code int, exited bool, err error) {
	for {
		var status syscall.WaitStatus
		reaped, err := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
		switch {
		case errors.Is(err, syscall.EINTR):
		case err != nil:
			return 1, true, fmt.Errorf("run as PID 1: wait for process %d: %w", pid, err)
		case reaped == 0:
			return 0, false, nil
		case reaped == pid && status.Signaled():
			return 128 + int(status.Signal()), true, nil
		case reaped == pid:
			return status.ExitStatus(), true, nil
		}
	}
}
