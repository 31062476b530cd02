#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Prints a marker, one "NAME VALUE" line for each fact, an empty line, and a tar archive of the
# installed files. parseInspection in host.go reads that.
# shellcheck disable=SC2046 # word splitting puts each fact on one line

echo hastate-facts
echo version $(hanode version 2>/dev/null)
echo package $(cat "$PACKAGE_NOTE" 2>/dev/null)
echo active $(
  systemctl list-units --plain --no-legend --state=active,reloading 'hanode*' keepalived.service |
    cut -d ' ' -f 1
)
if [ -e "$INSTALL_MARKER" ] || [ -e "$ROLLBACK_FILE" ]; then
  echo busy yes
fi
if ! flock -n "$HOST_LOCK" true; then
  echo busy yes
fi
if grep -qs cluster_id "$DATA_DIR/node.json"; then
  echo member yes
fi
echo

if [ ! -d "$CONFIG_DIR" ]; then
  exit 0
fi
if keepalived_is_ours; then
  tar -chPf - "$CONFIG_DIR" "$KEEPALIVED_CONFIG"
else
  tar -chPf - "$CONFIG_DIR"
fi
# tar exits with 1 if a file changed while it was being read, which is not a failure here.
[ $? -le 1 ]
