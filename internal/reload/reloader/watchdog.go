// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"
)

// Watchdog has what systemd has told a service's first process about its watchdog. A node that has
// secrets hides its environment, even from itself. So each process passes this to the next.
type Watchdog struct {
	// Socket is NOTIFY_SOCKET.
	Socket string
	// Timeout is the unit's WatchdogSec, or 0.
	Timeout time.Duration
}

// watchdogOf reads the settings from the initial environment of a process that is not hidden.
func watchdogOf(pid int) (watchdog Watchdog) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return watchdog
	}
	environ, _ := p.Environ()
	for _, variable := range environ {
		switch name, value, _ := strings.Cut(variable, "="); name {
		case "NOTIFY_SOCKET":
			watchdog.Socket = value
		case "WATCHDOG_USEC":
			usec, _ := strconv.ParseInt(value, 10, 64)
			watchdog.Timeout = time.Duration(usec) * time.Microsecond
		}
	}
	return watchdog
}
