#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# compat.sh COMMIT...: fail if the exported Go API of an importable package has changed incompatibly
# since one of the commits. Needs bin/apidiff and the git history.
set -eu
cd "$(dirname "$0")/.."
apidiff=$(pwd)/bin/apidiff module=$(go list -m)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
run() { # apidiff names each internal package that it skips: show its log only if it fails
  "$apidiff" -m "$@" 2>"$work/log" || { grep -v '^Ignoring internal' "$work/log" >&2; exit 1; }
}
# Internal packages that have moved from internal/NAME and whose types appear in the API. No caller can import
# them, but apidiff compares their paths, so a release's tree gets the same moves.
moved="base/clock primary/holder process/proc storage/logstore"
move_packages() {
  for package in $moved; do
    old=internal/${package##*/} new=internal/$package
    [ -d "$old" ] || continue
    mkdir -p "${new%/*}"
    mv "$old" "$new"
    find . -name '*.go' -exec sed -i "s|\"$module/$old\([\"/]\)|\"$module/$new\1|" {} +
  done
}
run -w "$work/current" "$module"
status=0
for release; do
  released=bin/api-$release-$(go env GOVERSION | cat - scripts/compat.sh "$apidiff" | cksum | cut -d' ' -f1) # compiled only once
  if [ ! -s "$released" ]; then
    mkdir "$work/$release"
    git archive -o "$work/source.tar" "$release"
    tar -xf "$work/source.tar" -C "$work/$release"
    (cd "$work/$release" && move_packages && run -w "$work/released" "$module")
    mv "$work/released" "$released"
  fi
  # apidiff exits 0 even if it finds incompatible changes.
  run -incompatible "$released" "$work/current" >"$work/report"
  if [ -s "$work/report" ]; then
    echo "incompatible with release $release:"
    cat "$work/report"
    status=1
  fi
done
exit $status
