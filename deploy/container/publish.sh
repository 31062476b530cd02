#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# publish.sh DESTINATION: builds the amd64 and arm64 images from the binaries in dist/ with buildah,
# and pushes them as one image to docker://REGISTRY/NAME:TAG or oci-archive:FILE.
set -eu
[ $# = 1 ] || { echo "usage: publish.sh docker://REGISTRY/NAME:TAG | oci-archive:FILE" >&2; exit 2; }
here=$(dirname "$0") work=$(mktemp -d) list=localhost/hastate-publish:$$
trap 'rm -rf "$work"' EXIT
for arch in amd64 arm64; do
  mkdir "$work/$arch"
  cp "$here"/../../dist/hanode_linux_"$arch"_*/hanode "$here"/../../dist/hactl_linux_"$arch"_*/hactl "$work/$arch"
  "$here/context.sh" "$work/$arch" "$work/$arch.context"
  buildah build --platform "linux/$arch" --manifest "$list" -f "$here/Containerfile" "$work/$arch.context"
done
buildah manifest push --all --rm "$list" "$1"
