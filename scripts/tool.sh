#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# tool.sh PACKAGE VERSION: installs the command of a Go package into bin/, and notes that as bin/NAME-VERSION. A build takes
# minutes on 2 cores, so CI takes the program from conda-forge if micromamba is there.
set -eu
cd "$(dirname "$0")/.."
bin=$(pwd)/bin package=$1 version=$2 name=$(basename "${1%/v[0-9]}")
mkdir -p "$bin"
rm -rf "$bin/$name"-v* "$bin/$name.conda"

built() {
  [ -n "${CI:-}" ] && command -v micromamba >/dev/null &&
    MAMBA_ROOT_PREFIX=$bin/mamba micromamba create --quiet --yes --prefix "$bin/$name.conda" \
      --override-channels --channel conda-forge "$name==${version#v}" &&
    cp -f "$bin/$name.conda/bin/$name" "$bin/$name"
}
built || GOBIN=$bin go install "$package@$version"
touch "$bin/$name-$version"
