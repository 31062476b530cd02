// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package upstream

import (
	"net"
	"time"

	"github.com/hastate/hastate/internal/base/sockets"
)

// Only an application gate runs on these systems. It finds lost hosts by probes and TCP keep-alives
// alone.

const keepAliveProbes = maxMissedProbes

// Silence implements sockets.Monitored.
func (w *socket) Silence() (_ sockets.Silence, open bool) {
	return sockets.Silence{}, w.raw.Control(func(uintptr) {}) == nil
}

func setAckTimeout(*net.Dialer, time.Duration) {}
