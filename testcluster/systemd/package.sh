#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# package.sh FILE [COMMIT]: builds the .deb of this checkout, or of a commit, for this machine's architecture.
# It uses the nfpms section of that tree's .goreleaser.yaml, with binaries from the ordinary build cache, which takes
# seconds where `make dist` takes minutes. GORELEASER is the program, and PACKAGE_VERSION replaces the version.
set -euo pipefail
out=$(realpath -m "$1")
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
if [ $# = 2 ]; then
  mkdir "$work/source"
  git archive "$2" | tar -x -C "$work/source"
  cd "$work/source"
fi
version=${PACKAGE_VERSION:-$(<internal/base/build/VERSION)}
mkdir -p "$work"/package/{deploy,bin/completions/{bash,zsh,fish}}
go build -buildvcs=false -ldflags "-s -w -X $(go list -m)/internal/base/build.version=v$version" -o "$work/" ./cmd/hanode ./cmd/hactl
cp -r deploy/packages "$work/package/deploy"
cp LICENSE "$work/package"
cp LICENSE "$work/package/bin/THIRD_PARTY_NOTICES"
nfpms=$(sed -n '/^nfpms:/,/^$/{s/formats: \[deb, rpm\]/formats: [deb]\n    deb: {compression: none}/;p}' .goreleaser.yaml)

cd "$work/package"
# goreleaser insists on building, so its "go build" only copies.
cat >copy <<'COPY'
#!/bin/sh
[ "$1" = build ] || exec go "$@"
while [ "$1" != -o ]; do shift; done
install -D "../${2##*/}" "$2"
COPY
chmod +x copy
echo 'module hastate' >go.mod
echo 'package main; func main() {}' >main.go
printf 'version: 2\nproject_name: hastate\nsnapshot: {version_template: "%s"}\narchives: [{formats: [binary]}]\n%s\nbuilds:\n' "$version" "$nfpms" >.goreleaser.yaml
for name in hanode hactl; do
  echo "  - {id: $name, binary: $name, tool: $PWD/copy, goos: [linux], goarch: [$(go env GOHOSTARCH)]}" >>.goreleaser.yaml
  "../$name" completion bash >bin/completions/bash/$name
  "../$name" completion zsh >bin/completions/zsh/_$name
  "../$name" completion fish >bin/completions/fish/$name.fish
done
"${GORELEASER:-goreleaser}" release --snapshot >log 2>&1 || { cat log >&2; exit 1; }
install -D -m 0644 dist/*.deb "$out"
