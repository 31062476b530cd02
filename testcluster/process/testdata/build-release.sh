#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# build-release.sh DIRECTORY COMMIT VERSION: builds hanode, hactl and oldclient from the source of a release into
# DIRECTORY/bin, unless an earlier run has. It runs in testcluster/process.
set -eu
directory=$1
commit=$2
version=$3
if diff -r testdata/oldclient "$directory/oldclient" >/dev/null 2>&1; then
  exit
fi

source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
git -C ../.. archive -o "$source/source.tar" "$commit"
tar -xf "$source/source.tar" -C "$source"
cp -r testdata/oldclient "$source"
go -C "$source" build -buildvcs=false -o "$directory/bin/" \
  -ldflags "-X github.com/hastate/hastate/internal/base/build.version=$version" \
  ./cmd/hanode ./cmd/hactl ./oldclient

# The copy marks the build as complete, and shows when the client has changed.
rm -rf "$directory/oldclient"
cp -r testdata/oldclient "$directory"
