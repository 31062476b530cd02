#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# process-tier.sh [GO TEST FLAGS]: runs the tests with the build tag "process" that are outside
# testcluster/process: those of the rigs, and those that compile a program. It selects them by name,
# so that the untagged tests of their packages do not run a second time.
set -eu
cd "$(dirname "$0")/.."

files=$(find . \( -path ./bin -o -path ./bench -o -path ./testcluster/process \) -prune -o \
  -name '*_test.go' -exec grep -lE '^//go:build (.* )?process( |$)' {} + | sort)
if [ -z "$files" ]; then
  echo "process-tier: no test file has the build tag process" >&2
  exit 1
fi

names=$(echo "$files" | xargs sed -nE 's/^func ((Test|Fuzz|Example)[^(]*)\(.*/\1/p' | sort -u | paste -sd '|' -)
packages=$(echo "$files" | xargs dirname | sort -u)
# shellcheck disable=SC2086 # each package is one argument
exec go test -count=1 -tags process -run "^($names)\$" "$@" $packages
