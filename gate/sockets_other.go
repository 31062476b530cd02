// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package gate

import (
	"net"
	"time"
)

// Only an application gate runs on these systems. It finds lost hosts by probes and TCP keep-alives alone.

func (a *admitted) poll() (readable, closed bool) { return false, false }

func (w *observed) silent() (silent time.Duration, open bool) {
	return 0, w.raw.Control(func(uintptr) {}) == nil
}

func limitUnconfirmed(*net.Dialer, time.Duration) {}
