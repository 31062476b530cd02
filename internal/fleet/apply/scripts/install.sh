#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Installs a host's files, which are on standard input in the format of archive.go.
# The arguments are flags of "hanode install".
set -e

create_staging_dir
while read -r content name && [ "$content" != end ]; do
  mkdir -p "$(dirname "$STAGING_DIR/$name")"
  printf %s "${content#:}" | base64 -d >"$STAGING_DIR/$name"
done
# A lost connection leaves some of the files out.
[ "$content" = end ]
hanode install "$@" "$STAGING_DIR"

if [ ! -e "$STAGING_DIR/keepalived.conf" ]; then
  remove_virtual_address
fi
