#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Replaces the nodes' CA file with the one file on standard input, which is in the format of
# archive.go. Running nodes read it again by themselves.
set -e

read -r content _
# A lost connection leaves the last line out.
read -r last
[ "$last" = end ]

ca=$CONFIG_DIR/ca.pem
draft=$CONFIG_DIR/.ca.pem
cp -p "$ca" "$draft"
printf %s "${content#:}" | base64 -d >"$draft"
sync "$draft"
mv "$draft" "$ca"

# Without its line in the manifest, the next install would take the file for an edit.
if [ -e "$CONFIG_DIR/.installed" ]; then
  sed -i "s|^[0-9a-f]*  $ca\$|$(sha256sum "$ca")|" "$CONFIG_DIR/.installed"
fi
