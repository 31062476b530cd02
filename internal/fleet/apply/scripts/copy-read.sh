#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Prints a marker, and this host's part of each sealed copy of the fleet's directory, one on a line.

echo hastate-facts
cat "$COPY_DIR"/*.json 2>/dev/null || true
