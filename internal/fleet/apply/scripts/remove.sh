#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Takes a host out of the cluster. The arguments are flags of "hanode install --remove".
# set-aside.sh follows it.
set -e

create_staging_dir
rm -rf "$COPY_DIR"
if systemctl -q is-active hanode; then
  run_to_completion hanode install --remove "$@"
fi
