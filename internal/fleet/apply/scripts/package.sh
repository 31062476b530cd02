#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Installs the package on standard input, and reloads the running nodes. If either fails, it brings
# the previous package back. The second argument is the package's SHA-256.
set -e

create_staging_dir
cat >"$STAGING_DIR/package"
# A lost connection leaves a truncated file.
echo "$2  $STAGING_DIR/package" | sha256sum -c --quiet

# From here on, a lost connection must not end the script.
trap '' HUP PIPE
save_package
if ! run_to_completion install_package "$STAGING_DIR/package" || ! run_to_completion reload_nodes; then
  run_to_completion restore_package
  run_to_completion reload_nodes
  echo "the host has its previous version again" | print_as_error
  exit 1
fi

# The note comes last, so that the next run repeats an interrupted upgrade.
rm -f "$PACKAGE_DIR/current"
mv "$STAGING_DIR/package" "$PACKAGE_DIR/current"
package_note "$PACKAGE_DIR/current" >"$PACKAGE_NOTE"
