#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# notices.sh FILE: writes the licenses and notices of all code that is linked into hanode and hactl.
# It fails if a module has none.
set -eu
[ $# = 1 ] || { echo "usage: notices.sh FILE" >&2; exit 2; }
mkdir -p "$(dirname "$1")"
exec >"$1"
cd "$(dirname "$0")/../.."
export LC_ALL=C CGO_ENABLED=0

modules=$(for os in linux darwin windows; do
  GOOS=$os go list -deps -f '{{with .Module}}{{if not .Main}}{{.Path}}@{{.Version}} {{.Dir}}{{end}}{{end}}' ./cmd/hanode ./cmd/hactl || exit
done)

echo "hanode and hactl contain the following software, unmodified."
echo "The source code of each module is available with: go mod download MODULE@VERSION"
printf '\n==== The Go standard library (https://go.dev/dl/)\n\n'
# Distributions move GOROOT's copy. The x/ repositories have the same text.
cat "$(go list -m -f '{{.Dir}}' golang.org/x/sys)/LICENSE"
echo "$modules" | sort -u | while read -r module dir; do
  files=$(cd "$dir" && find . -name testdata -prune -o -type f -print | grep -iE '/(licen[sc]e|copying|notice|patents)[^/]*$' | grep -vE '\.(go|ya?ml|sh)$' | sort)
  [ -n "$files" ] || { echo "$module has no license file" >&2; exit 1; }
  echo "$files" | while read -r file; do
    printf '\n==== %s: %s\n\n' "$module" "${file#./}"
    cat "$dir/$file"
  done
done
