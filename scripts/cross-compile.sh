#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# cross-compile.sh [OS/ARCH...]: builds hactl, and the hanode that only has the gate, for other
# systems into bin/cross/. Optimization is off to save time; releases come from make dist.
set -eu
cd "$(dirname "$0")/.."
[ $# -gt 0 ] || set -- darwin/arm64 windows/amd64
for target; do
  GOOS=${target%/*} GOARCH=${target#*/} CGO_ENABLED=0 GOGC=400 \
    go build -gcflags='all=-N -l -dwarf=false' -ldflags='-s -w' -o "bin/cross/$target/" ./cmd/hactl ./cmd/hanode
done
