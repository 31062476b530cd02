#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Checks that systemd accepts the packaged unit, with and without the GPU drop-in, and the example
# units, and rates their exposure 4.0 or better. Needs systemd 250 or later, but not running.
set -eu
cd "$(dirname "$0")/../.."
command -v systemd-analyze >/dev/null || { echo "systemd-analyze not found: install systemd" >&2; exit 1; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

check() { # check UNIT [DROP-IN]
  unit=$(mktemp -d -p "$work")/$(basename "$1")
  sed 's,=/usr/bin/hanode ,=/bin/true ,' "$1" >"$unit" # verify needs the binary
  if [ $# = 2 ]; then
    install -D -m 0644 -t "$unit.d" "$2"
  fi
  # An unknown key or value is only a warning, which names the file.
  if ! systemd-analyze verify --man=no "$unit" >"$work/out" 2>&1 || grep -qF "$work" "$work/out" ||
    ! systemd-analyze security --offline=true --threshold=40 "$unit" >"$work/out" 2>&1; then
    cat "$work/out"
    echo "$*: invalid, or exposure above 4.0" >&2
    exit 1
  fi
  echo "$*: $(sed -nE 's/.*exposure level for [^:]*: ([0-9.]+).*/\1/p' "$work/out")"
}

check deploy/packages/hanode.service
check deploy/packages/hanode.service deploy/packages/gpu.conf
check deploy/packages/hanode@.service deploy/packages/gpu.conf
check deploy/packages/hanode-weights@.service
check deploy/packages/hanode-gate.service
for example in examples/*/*.service; do
  check "$example"
done
