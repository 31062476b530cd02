#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Prints a marker, and a further line if this host reaches a cluster that has a quorum.

echo hastate-facts
# Without a context, hactl uses the certificate of the host's own node.
if HACTL_CONFIG=/nonexistent/hactl.yaml hactl --timeout 5s audit --limit 1 >/dev/null 2>&1; then
  echo quorum
fi
