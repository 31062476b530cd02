#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Replaces installed certificates, keys or the CA file with the files on standard input, which are in
# the format of archive.go. Running nodes read them again by themselves.
set -e

files=$(cat)
# A lost connection leaves the last line out.
[ "$(echo "$files" | tail -n 1)" = end ]

echo "$files" | while read -r content name && [ "$content" != end ]; do
  file=$CONFIG_DIR/$name
  # A private key must stay where its link leads, out of the model servers' reach.
  stored=$(readlink -f "$file")
  draft=${stored%/*}/.replacement
  cp -p "$file" "$draft"
  printf %s "${content#:}" | base64 -d >"$draft"
  sync "$draft"
  mv "$draft" "$stored"

  # Without its line in the manifest, the next install would take the file for an edit.
  if [ -e "$CONFIG_DIR/.installed" ]; then
    sed -i "s|^[0-9a-f]*  $file\$|$(sha256sum "$file")|" "$CONFIG_DIR/.installed"
  fi
done
