#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Puts an application gate's bundle, which is a tar archive on standard input, into the directory in
# the argument. A file keeps its owner and its mode. A running gate reads the files again by itself.
set -e

mkdir -p "$1"
cd "$1"
draft=$(mktemp -d .bundle.XXXXXX)
trap 'rm -rf "$draft"' EXIT
tar -xmf - -C "$draft"

# The CA goes first, because the new certificate may need it.
for name in ca.pem gate.key gate.pem gate.yaml; do
  if [ -e "$name" ]; then
    chown --reference="$name" "$draft/$name"
    chmod --reference="$name" "$draft/$name"
  elif [ "$(stat -c %u .)" = 0 ] && id hanode >/dev/null 2>&1; then
    chown hanode "$draft/$name" # as the packaged service needs it
  else
    chown --reference=. "$draft/$name"
  fi
  sync "$draft/$name"
  mv "$draft/$name" "$name"
done
