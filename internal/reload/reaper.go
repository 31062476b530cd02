// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reload

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// This file lets a process stand in for its child: it forwards signals, reaps every process
// that exits, and takes over the child's exit code. hanode needs that as PID 1, and after a reload.

// forwarded are the signals that the program handles or that an operator sends to stop it.
var forwarded = []os.Signal{
	syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2,
}

// RunAsInit runs this executable again with argv, forwards signals to it, and reaps every
// process that exits. It returns the program's exit code, or 128 plus the signal that killed it.
// With an error the code is 1.
//
// The program runs in a child process. Reaping inside the program itself would race with
// os/exec for the exit status of hooks and of the model server.
func RunAsInit(argv []string) (code int, err error) {
	self, err := os.Executable()
	if err != nil {
		return 1, fmt.Errorf("run as PID 1: find the executable (is /proc mounted?): %w", err)
	}
	parent := NewSupervisor()
	pid, err := syscall.ForkExec(self, argv, &syscall.ProcAttr{
		Env: os.Environ(), Files: []uintptr{0, 1, 2},
		// In our process group the child would get a Ctrl-C twice, and skip its graceful shutdown.
		Sys: &syscall.SysProcAttr{Setsid: true},
	})
	if err != nil {
		return 1, fmt.Errorf("run as PID 1: start %s: %w", self, err)
	}
	return parent.Wait(func() int { return pid })
}

// Supervisor stands in for a child process: as PID 1, or after a reload.
type Supervisor struct {
	signals chan os.Signal
	exits   chan os.Signal
	// Stopped is when the last SIGINT or SIGTERM arrived.
	Stopped time.Time
}

// NewSupervisor begins to catch the signals that Wait forwards.
func NewSupervisor() *Supervisor {
	p := &Supervisor{signals: make(chan os.Signal, len(forwarded)), exits: make(chan os.Signal, 1)}
	for _, s := range forwarded {
		if !signal.Ignored(s) { // the child inherits what nohup has set
			signal.Notify(p.signals, s)
		}
	}
	signal.Notify(p.exits, syscall.SIGCHLD)
	return p
}

// Wait forwards signals to the current child until it exits.
func (p *Supervisor) Wait(current func() int) (code int, err error) {
	defer signal.Stop(p.signals)
	defer signal.Stop(p.exits)
	for {
		if code, exited, err := reap(current); exited {
			return code, err
		}
		select {
		case s := <-p.signals:
			if s == syscall.SIGTERM || s == syscall.SIGINT {
				p.Stopped = time.Now()
			}
			_ = syscall.Kill(current(), s.(syscall.Signal)) // the PID is valid until reap returns it
		case <-p.exits:
		}
	}
}

// reap collects all exited children, and reports whether the current one is among them.
func reap(current func() int) (code int, exited bool, err error) {
	for {
		var status syscall.WaitStatus
		reaped, err := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
		switch pid := current(); {
		case errors.Is(err, syscall.EINTR):
		case err != nil:
			return 1, true, fmt.Errorf("wait for process %d: %w", pid, err)
		case reaped == 0:
			return 0, false, nil
		case reaped == pid && status.Signaled():
			return 128 + int(status.Signal()), true, nil
		case reaped == pid:
			return status.ExitStatus(), true, nil
		}
	}
}
