#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Installs a host's files, which are a tar archive on standard input.
# The arguments are flags of "hanode install".
set -e

create_staging_dir
tar -xmf - -C "$STAGING_DIR"
hanode install "$@" "$STAGING_DIR"

if [ ! -e "$STAGING_DIR/keepalived.conf" ]; then
  remove_virtual_address
fi
