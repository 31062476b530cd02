#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# python-prefix.sh VERSION DIRECTORY: creates a Python environment that has only pip. VERSION is like 3.15, DIRECTORY absolute.
# With micromamba the interpreter comes from conda-forge and lies inside DIRECTORY, so that a test host can mount it.
# Without, the environment is a venv of the installed pythonVERSION.
set -eu
[ $# = 2 ] || { echo "usage: python-prefix.sh VERSION DIRECTORY" >&2; exit 2; }
version=$1 prefix=$2
bin=$(cd "$(dirname "$0")/.." && pwd)/bin

if command -v micromamba >/dev/null; then
  MAMBA_ROOT_PREFIX=${MAMBA_ROOT_PREFIX:-$bin/mamba} micromamba create --quiet --yes --prefix "$prefix" \
    --override-channels --channel conda-forge "python=$version" pip
elif command -v "python$version" >/dev/null; then
  "python$version" -m venv "$prefix"
else
  echo "Python $version is missing: install it, or micromamba" >&2
  exit 1
fi
