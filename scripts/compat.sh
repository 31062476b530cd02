#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# compat.sh COMMIT: fail if the exported Go API of an importable package has changed incompatibly
# since COMMIT. Needs bin/apidiff and the git history.
set -eu
cd "$(dirname "$0")/.."
apidiff=$(pwd)/bin/apidiff module=$(go list -m) release=$1
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/source"
git archive -o "$work/source.tar" "$release"
tar -xf "$work/source.tar" -C "$work/source"
# With -trimpath the two trees share the build cache for unchanged packages.
export GOFLAGS="$(go env GOFLAGS) -trimpath"
run() { # apidiff names each internal package that it skips: show its log only if it fails
  "$apidiff" -m "$@" "$module" 2>"$work/log" || { grep -v '^Ignoring internal' "$work/log" >&2; exit 1; }
}
(cd "$work/source" && run -w "$work/released")
# apidiff exits 0 even if it finds incompatible changes.
run -incompatible "$work/released" >"$work/report"
if [ -s "$work/report" ]; then
  echo "incompatible with release $release:"
  cat "$work/report"
  exit 1
fi
