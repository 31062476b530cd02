#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Prints "size BYTES" for each file of the weights at the path in its argument, and changes nothing.

# A login script may have left a line open.
echo
for file in "$1" "$1"/model*.safetensors; do
  if [ -f "$file" ]; then
    timeout 30 stat -L -c 'size %s' "$file"
  fi
done
