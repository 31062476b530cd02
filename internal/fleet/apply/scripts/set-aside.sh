#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Stops a host's nodes without asking a cluster, and leaves the host empty.
set -e

# An unfinished install would start the nodes again.
if [ -e "$INSTALL_MARKER" ]; then
  systemctl stop hanode-install
fi
rm -f "$ROLLBACK_FILE"
if command -v hanode >/dev/null; then
  systemctl -q disable --now hanode
  systemctl stop 'hanode@*'
  systemctl -q disable hanode@.service
fi
remove_virtual_address

# Move the data and the configuration aside, so that the host can join again.
for data in "$DATA_DIR" "$SERVER_DATA_DIR"; do
  if [ -n "$(ls "$data" 2>/dev/null)" ]; then
    destination=$data.removed-$(date +%s)
    mkdir -m 700 "$destination"
    mv "$data"/* "$destination"
    echo "its data is now in $destination"
  fi
done

if [ -n "$(ls "$CONFIG_DIR" 2>/dev/null)" ]; then
  destination=$BACKUP_DIR/removed-$(date +%s)
  umask 077
  mkdir -p "$destination"
  mv "$CONFIG_DIR"/* "$destination"
  if [ -d "$KEY_DIR" ]; then
    mv "$KEY_DIR" "$destination/.keys"
  fi
  echo "its configuration is now in $destination"
fi
