#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# compat.sh COMMIT: fail if the root package, client or server has changed incompatibly since the
# commit. Needs bin/apidiff and the git history. TestManual_Programs checks the other supported
# packages: apidiff would count each move of an internal type behind their aliases as a change.
set -eu
cd "$(dirname "$0")/.."
apidiff=$(pwd)/bin/apidiff module=$(go list -m)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

mkdir "$work/release"
git archive -o "$work/source.tar" "$1"
tar -xf "$work/source.tar" -C "$work/release"

status=0
for package in "$module" "$module/client" "$module/server"; do
  (cd "$work/release" && "$apidiff" -w "$work/api" "$package")
  # apidiff exits 0 even if it finds incompatible changes.
  changes=$("$apidiff" -incompatible "$work/api" "$package")
  if [ -n "$changes" ]; then
    printf '%s is incompatible with release %s:\n%s\n' "$package" "$1" "$changes"
    status=1
  fi
done
exit $status
