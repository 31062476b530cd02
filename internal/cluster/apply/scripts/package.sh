#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Installs the package on standard input, and reloads the running nodes.
# The arguments are the package's SHA-256, and then the package manager's command.
set -e

checksum=$1
shift

create_staging_dir
cat >"$STAGING_DIR/package"
# A lost connection leaves a truncated file.
echo "$checksum  $STAGING_DIR/package" | sha256sum -c --quiet
run_to_completion "$@" "$STAGING_DIR/package"

if systemctl -q is-active hanode; then
  hanode install --upgrade
fi

# The note comes last, so that the next run repeats an interrupted upgrade.
# shellcheck disable=SC2046 # the version is split into words as in inspect.sh
echo "$checksum" $(hanode version) >"$PACKAGE_NOTE"
