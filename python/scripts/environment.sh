#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# environment.sh [oldest]: prints the Python of the test environment in bin/, and creates that first if necessary: from
# conda-forge if micromamba is installed, else with venv and pip. "oldest" has the lower bounds of pyproject.toml.
set -eu
cd "$(dirname "$0")/../.."
case ${1:-} in
oldest) name=python-oldest python=3.10 packages='grpcio==1.51.1 protobuf==4.21.12 pytest fastapi uvicorn' ;;
*) name=python-env python=3.12 packages='grpcio grpcio-tools protobuf types-protobuf pytest ruff==0.16.9 mypy==1.20.0 build hatchling fastapi uvicorn pip' ;;
esac
prefix=$(pwd)/bin/$name

if [ "$(cat "$prefix/.packages" 2>/dev/null)" != "$prefix $python $packages" ]; then
  rm -rf "$prefix"
  # shellcheck disable=SC2046,SC2086 # one argument each
  if command -v micromamba >/dev/null; then
    MAMBA_ROOT_PREFIX=${MAMBA_ROOT_PREFIX:-$(pwd)/bin/mamba} micromamba create --quiet --yes --prefix "$prefix" \
      --override-channels --channel conda-forge "python=$python" $(echo "$packages" | sed 's/ build / python-build /')
  else
    "$(command -v "python$python" || echo python3)" -m venv "$prefix"
    "$prefix/bin/python" -m pip install --quiet $packages
  fi >&2
  echo "$prefix $python $packages" >"$prefix/.packages"
fi
echo "$prefix/bin/python"
