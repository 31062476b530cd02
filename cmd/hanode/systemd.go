// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"log/slog"

	"github.com/coreos/go-systemd/v22/daemon"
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
}
