#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Puts an application gate's bundle, which is on standard input in the format of archive.go, into the
# directory in the argument. A file keeps its mode. A running gate reads the files again by itself.
set -e

mkdir -p "$1"
cd "$1"
owner=$(stat -c %u .)

# In an application's own directory, root must not follow the links that the application can make.
as_owner() {
  if [ "$owner" = "$(id -u)" ]; then
    "$@"
  else
    setpriv --reuid="$owner" --regid="$(stat -c %g .)" --clear-groups "$@"
  fi
}

umask 077
draft=$(as_owner mktemp -d .bundle.XXXXXX)
trap 'as_owner rm -rf "$draft"' EXIT
while read -r content name && [ "$content" != end ]; do
  printf %s "${content#:}" | base64 -d | as_owner tee "$draft/$name" >/dev/null
done
# A lost connection leaves some of the files out.
[ "$content" = end ]

# The CA goes first, because the new certificate may need it.
for name in ca.pem gate.key gate.pem gate.yaml; do
  if [ -e "$name" ]; then
    as_owner chmod --reference="$name" "$draft/$name"
  fi
  if [ "$owner" = 0 ] && [ -e "$name" ]; then
    chown --reference="$name" "$draft/$name"
  elif [ "$owner" = 0 ] && getent passwd hanode >/dev/null; then
    chown hanode "$draft/$name" # as the packaged service needs it
  fi
  as_owner sync "$draft/$name"
  as_owner mv "$draft/$name" "$name"
done
