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
echo node $(sed -n 's/.*"node_id": *"\([^"]*\)".*/\1/p' "$DATA_DIR/node.json" 2>/dev/null)
# Clones share a machine ID, and containers a boot ID, so the network namespace is part of it.
echo machine $(cat /proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/net)
if grep -rqsE '^ *(Bind(ReadOnly)?Paths|Root(Directory|Image)) *=' /etc/systemd/system/hanode*.d; then
  echo mounts yes
fi
echo architecture $(uname -m)
if grep -qsx 'Package: dpkg' /var/lib/dpkg/status; then
  echo format .deb
elif command -v rpm >/dev/null; then
  echo format .rpm
fi
for directory in /usr /var/lib /run; do
  echo "free:$directory" $(df -k --output=avail "$directory" 2>/dev/null | tail -n 1)
done
echo clock $(date +%s)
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
