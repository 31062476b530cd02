#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Prints a marker, and the public files of the application gate's bundle in the directory in the
# argument, in the format of archive.go. A link is left out, because it may lead to any of root's files.

echo hastate-facts
for name in ca.pem gate.pem gate.yaml; do
  if content=$(dd if="$1/$name" iflag=nofollow,nonblock 2>/dev/null | base64 -w 0) && [ -n "$content" ]; then
    printf ':%s %s\n' "$content" "$name"
  fi
done
echo end
