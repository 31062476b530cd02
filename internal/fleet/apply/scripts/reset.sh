#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Takes hastate off a host, with its data and its configuration.
set -e

create_staging_dir
remove_virtual_address
rm -f "$KEEPALIVED_CONFIG.removed"
systemctl stop 'hanode-install*'
systemctl stop 'hanode@*'
systemctl -q disable --now hanode 2>/dev/null || true

# The configuration goes last, because its CA tells the next run that this host is the fleet's.
for data in "$DATA_DIR" "$SERVER_DATA_DIR"; do
  if [ -d "$data" ]; then
    find "$data/" -mindepth 1 -delete
    rmdir "$data" 2>/dev/null || true # it may be a mount point
  fi
done
rm -rf "$DATA_DIR".removed-* "$SERVER_DATA_DIR".removed-* "$BACKUP_DIR"/removed-* "$PACKAGE_DIR" "$PACKAGE_NOTE"
if dpkg --status hastate >/dev/null 2>&1; then
  run_to_completion when_unlocked dpkg --purge hastate
elif rpm -q hastate >/dev/null 2>&1; then
  run_to_completion when_unlocked rpm -e hastate
fi
rm -rf "$COPY_DIR" "$KEY_DIR" "$CONFIG_DIR" "$ROLLBACK_FILE"
