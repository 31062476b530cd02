#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs after installation. It starts and restarts no node: a new one has no
# configuration yet, and unattended upgrades could restart a quorum at once.
# A running application gate is reloaded, which its clients do not notice.
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
  if systemctl -q is-active hanode-gate.service && ! systemctl reload hanode-gate.service; then
    echo "hastate: hanode-gate still runs its previous version: see 'journalctl -u hanode-gate'" >&2
  fi
fi
