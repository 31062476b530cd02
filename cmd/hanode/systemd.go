// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/prometheus/procfs"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/reload/reloader"
)

// notifyReady tells systemd, if it started this process with Type=notify, that the node has opened
// its data directory and listens on its ports.
//
// Readiness does not wait for a quorum or for the model server. Either can take hours, and a start
// timeout would kill a node that its peers need; /readyz and /primary report those states.
//
// It also removes NOTIFY_SOCKET from the environment, so call it before any process is started: a
// model server or hook must not speak for the service.
func notifyReady(log *slog.Logger) {
	if _, err := daemon.SdNotify(true, daemon.SdNotifyReady); err != nil {
		log.Warn("cannot notify systemd; it will stop this node at its start timeout", "error", err)
	}
	_ = os.Unsetenv("WATCHDOG_USEC")
	_ = os.Unsetenv("WATCHDOG_PID")
}

// watchdogPings is the number of pings in one WatchdogSec.
const watchdogPings = 15

// feedWatchdog keeps systemd from restarting the service for as long as alive returns.
//
// stop turns the watchdog off, and the next process turns it on again. A handover has its own
// timeouts, and the next process may be a release that sends no pings.
func feedWatchdog(watchdog reloader.Watchdog, alive func()) (stop func()) {
	if watchdog.Socket == "" || watchdog.Timeout <= 0 {
		return func() {}
	}
	setTimeout := func(d time.Duration) {
		// A lost message is harmless, because the next one repeats it.
		if conn, err := net.Dial("unixgram", watchdog.Socket); err == nil {
			_ = conn.SetWriteDeadline(time.Now().Add(time.Second))
			_, _ = fmt.Fprintf(conn, "WATCHDOG_USEC=%d\nWATCHDOG=1", d.Microseconds())
			_ = conn.Close()
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var pinging sync.WaitGroup
	pinging.Go(func() {
		defer setTimeout(0)
		for disk := (diskWaits{}); ctx.Err() == nil; _ = retry.Sleep(ctx, watchdog.Timeout/watchdogPings) {
			// A page fault on a stalled disk can freeze the whole process, and a restart would not
			// help.
			if disk.stalled(os.Getpid()) {
				setTimeout(0)
				continue
			}
			alive()
			setTimeout(watchdog.Timeout)
		}
	})
	return func() {
		cancel()
		pinging.Wait()
	}
}

// diskWaits has the context switch count of each thread that was in uninterruptible sleep at the
// last check.
type diskWaits map[int]uint64

// stalled reports whether a thread has been in one uninterruptible sleep since the last call.
func (w *diskWaits) stalled(pid int) (stalled bool) {
	threads, _ := procfs.AllThreads(pid)
	now := diskWaits{}
	for _, thread := range threads {
		if stat, err := thread.Stat(); err != nil || stat.State != "D" {
			continue
		}
		if status, err := thread.NewStatus(); err == nil {
			now[thread.PID] = status.TotalCtxtSwitches()
			stalled = stalled || (*w)[thread.PID] == now[thread.PID]
		}
	}
	*w = now
	return stalled
}
