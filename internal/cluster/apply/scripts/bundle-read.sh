#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Prints a marker, and a tar archive with the public files of the application gate's bundle in the
# directory in the argument.

echo hastate-facts
cd "$1" 2>/dev/null || exit 0
tar -chf - --ignore-failed-read ca.pem gate.pem gate.yaml 2>/dev/null
