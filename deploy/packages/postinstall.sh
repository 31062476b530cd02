#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs after installation. It starts and restarts nothing: a new node has no
# configuration yet, and unattended upgrades could restart a quorum at once.
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi
