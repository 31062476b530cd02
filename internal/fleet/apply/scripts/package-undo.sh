#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Undoes package.sh on a host whose node has failed to start since.
set -e

create_staging_dir
if [ -d "$PACKAGE_DIR/previous" ] && ! systemctl -q is-active hanode; then
  run_to_completion restore_package
fi
