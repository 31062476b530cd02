// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package upstream

import (
	"net"
	"time"
)

// Only an application gate runs on these systems. It finds lost hosts by probes and TCP keep-alives
// alone.

func (w *socket) silent() (silent time.Duration, open bool) {
	return 0, w.raw.Control(func(uintptr) {}) == nil
}

func setAckTimeout(*net.Dialer, time.Duration) {}
