// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/hanode/console"
	"github.com/hastate/hastate/internal/reload"
)

// The first process of an application gate never serves. It starts a second one, passes signals on,
// and kills whichever process serves if that hangs. So a gate recovers in a container or a shell as
// it does under systemd.

const (
	// probeInterval is the time between two probes of the serving process, and the timeout of each.
	probeInterval = 2 * time.Second
	// hungProbes is how many probes in a row must fail. They are counted and not timed, because both
	// processes stand still while their machine sleeps or their container is paused.
	hungProbes = 10
)

// errKilled is the end of a serving process that has hung, or that the kernel has killed for memory.
var errKilled = errors.New("the gate's serving process was killed")

// standIn runs the serving processes until the gate ends. The listeners must be kept for the next
// process.
func (g *appGate) standIn(ctx context.Context) error {
	restart := make(chan os.Signal, 1)
	if underSystemd() {
		signal.Notify(restart, syscall.SIGHUP)
		defer signal.Stop(restart)
	}

	for {
		err := g.runServing(ctx, restart)

		// systemd has the port, and passes it only to a new main process.
		if !errors.Is(err, errKilled) || underSystemd() || ctx.Err() != nil {
			return err
		}

		// The next process opens the port itself, because a reload may have changed its address.
		g.openControl()
		g.closeControl()
	}
}

// runServing starts a serving process, and waits until it or its last successor has exited, or until
// systemd restarts the gate.
func (g *appGate) runServing(ctx context.Context, restart <-chan os.Signal) error {
	parent := reload.NewSupervisor()
	starting, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if _, err := g.Start(starting, g.Executable, nil, handover{}, nil); err != nil {
		return err
	}
	g.Close()
	if err := notifySystemd("READY=1"); err != nil {
		g.cfg.Logger.Warn("cannot notify systemd; it will stop this gate at its start timeout", "error", err)
	}

	var reading sync.Mutex
	current := func() int {
		reading.Lock()
		defer reading.Unlock()
		return g.Current()
	}

	// A stopping gate is probed too, because a hung one ignores the signal.
	probing, stopProbes := context.WithCancel(context.WithoutCancel(ctx))
	defer stopProbes()
	killed := make(chan bool, 1)
	go func() { // it ends with probing
		hung := awaitHang(probing, seemsHung)
		if hung {
			pid := current()
			g.cfg.Logger.Error("the gate has hung; killing its process", "pid", pid)
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have just exited
		}
		killed <- hung
	}()

	exited := make(chan error, 1)
	go func() { // after a restart, it ends with this process
		exited <- supervise(parent, current, func() bool { return true }, g.cfg.StopTimeout)
	}()
	select {
	case err := <-exited:
		stopProbes()
		if <-killed || errors.Is(err, console.ExitError(128+syscall.SIGKILL)) {
			return errKilled
		}
		return err
	case <-restart:
		g.cfg.Logger.Info("restarting; running requests finish in the background")
		return nil
	}
}

// awaitHang returns true once hungProbes probes in a row have failed, or false if ctx ends first.
func awaitHang(ctx context.Context, fails func(context.Context) bool) bool {
	failures := 0
	for ctx.Err() == nil {
		if failures == hungProbes {
			return true
		}
		began := time.Now()
		probe, cancel := context.WithTimeout(ctx, probeInterval)
		if fails(probe) {
			failures++
		} else {
			failures = 0
		}
		cancel()
		_ = retry.Sleep(ctx, probeInterval-time.Since(began)) // the loop checks ctx
	}
	return false
}

// seemsHung probes the serving process. One that has closed its control socket is stopping in order.
func seemsHung(ctx context.Context) bool {
	var res Response
	err := reload.Call(ctx, os.Getpid(), Request{}, &res)
	return errors.Is(err, context.DeadlineExceeded) || res.Stuck
}
