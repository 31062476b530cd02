#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Replaces the nodes' CA file with the ca.pem in the tar archive on standard input. Running nodes
# read it again by themselves.
set -e

create_staging_dir
tar -xmf - -C "$STAGING_DIR"
ca=$CONFIG_DIR/ca.pem
cp -p "$ca" "$CONFIG_DIR/.ca.pem"
cat "$STAGING_DIR/ca.pem" >"$CONFIG_DIR/.ca.pem"
sync "$CONFIG_DIR/.ca.pem"
mv "$CONFIG_DIR/.ca.pem" "$ca"

# Without its line in the manifest, the next install would take the file for an edit.
if [ -e "$CONFIG_DIR/.installed" ]; then
  sed -i "s|^[0-9a-f]*  $ca\$|$(sha256sum "$ca")|" "$CONFIG_DIR/.installed"
fi
