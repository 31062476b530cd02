#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Stores the part of a sealed copy on standard input. The arguments are the copy's ID, and the part's size.
set -e

umask 077
mkdir -p "$COPY_DIR"
trap 'rm -f "$COPY_DIR/draft"' EXIT
cat >"$COPY_DIR/draft"
# A lost connection leaves a truncated file.
[ "$(wc -c <"$COPY_DIR/draft")" -eq "$2" ]
sync "$COPY_DIR/draft"
mv "$COPY_DIR/draft" "$COPY_DIR/$1.json"
sync "$COPY_DIR"
