#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Drains or resumes the host's model servers. The arguments are those of hanode.

# This is exitShuttingDown in resume.go.
shutting_down=75

# "reboot" returns before the host goes down, and logind may delay that further.
preparing=$(busctl get-property org.freedesktop.login1 /org/freedesktop/login1 \
  org.freedesktop.login1.Manager PreparingForShutdown 2>/dev/null)
if [ "$preparing" = 'b true' ] || [ "$(systemctl is-system-running)" = stopping ]; then
  exit "$shutting_down"
fi

hanode "$@"
