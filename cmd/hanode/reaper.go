// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// forwarded are the signals that the program handles or that an operator sends to stop it.
var forwarded = []os.Signal{
	syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2,
}

// superviseAsInit runs this executable again with argv, forwards signals to it, and reaps every
// process that exits. It returns the program's exit code, or 128 plus the signal that killed it.
// With an error the code is 1.
//
// The program runs in a child process. Reaping inside the program itself would race with
// os/exec for the exit status of hooks and of the model server.
func superviseAsInit(argv []string) (code int, err error) {
	self, err := os.Executable()
	if err != nil {
		return 1, fmt.Errorf("run as PID 1: find the executable (is /proc mounted?): %w", err)
	}
	parent := newSupervisor()
	pid, err := syscall.ForkExec(self, argv, &syscall.ProcAttr{
		Env: os.Environ(), Files: []uintptr{0, 1, 2},
		// In our process group the child would get a Ctrl-C twice, and skip its graceful shutdown.
		Sys: &syscall.SysProcAttr{Setsid: true},
	})
	if err != nil {
		return 1, fmt.Errorf("run as PID 1: start %s: %w", self, err)
	}
	return parent.wait(func() int { return pid })
}

// supervisor stands in for a child process: as PID 1, or after a reload.
type supervisor struct {
	signals chan os.Signal
	exits   chan os.Signal
	// stopped is when the last SIGINT or SIGTERM arrived.
	stopped time.Time
}

func newSupervisor() *supervisor {
	p := &supervisor{signals: make(chan os.Signal, len(forwarded)), exits: make(chan os.Signal, 1)}
	for _, s := range forwarded {
		if !signal.Ignored(s) { // the child inherits what nohup has set
			signal.Notify(p.signals, s)
		}
	}
	signal.Notify(p.exits, syscall.SIGCHLD)
	return p
}

// wait forwards signals to the current child until it exits.
func (p *supervisor) wait(current func() int) (code int, err error) {
	defer signal.Stop(p.signals)
	defer signal.Stop(p.exits)
	for {
		if code, exited, err := reap(current); exited {
			return code, err
		}
		select {
		case s := <-p.signals:
			if s == syscall.SIGTERM || s == syscall.SIGINT {
				p.stopped = time.Now()
			}
			_ = syscall.Kill(current(), s.(syscall.Signal)) // the PID is valid until reap returns it
		case <-p.exits:
		}
	}
}

// stopDrain is the least time that a stop waits for requests that began before a reload.
const stopDrain = 10 * time.Second

// exitError is the exit code of a child that has reported its own failure.
type exitError int

func (e exitError) Error() string { return fmt.Sprintf("exit code %d", int(e)) }

// superviseReloaded is wait for a process whose own gate, and whose other children, may still
// drain.
func (p *supervisor) superviseReloaded(current func() int, drained func() bool, stopTimeout time.Duration) error {
	code, err := p.wait(current)
	if err != nil {
		return err
	}
	if code != exitOK {
		return exitError(code)
	}
	retry.PollFor(
		context.Background(),
		max(stopDrain, time.Until(p.stopped.Add(stopTimeout))),
		10*time.Millisecond,
		func() bool {
			_, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
			return errors.Is(err, syscall.ECHILD) && drained()
		},
	)
	return nil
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
