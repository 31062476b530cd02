#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Takes a host out of the cluster. The arguments are flags of "hanode install --remove".
set -e

create_staging_dir
if systemctl -q is-active hanode; then
  run_to_completion hanode install --remove "$@"
fi
systemctl -q disable --now hanode
systemctl stop 'hanode@*'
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

if [ -n "$(ls "$CONFIG_DIR")" ]; then
  destination=$BACKUP_DIR/removed-$(date +%s)
  umask 077
  mkdir -p "$destination"
  mv "$CONFIG_DIR"/* "$destination"
  echo "its configuration is now in $destination"
fi
