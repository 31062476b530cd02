#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# environment.sh [oldest]: prints the Python of the test environment in bin/, and creates that first if necessary.
# "oldest" has the lower bounds of pyproject.toml.
set -eu
cd "$(dirname "$0")/../.."
case ${1:-} in
oldest) name=python-oldest python=3.10 packages='grpcio==1.51.1 hpack==4.0.0 protobuf==4.21.12 pyyaml==6.0 pytest fastapi uvicorn' ;;
*) name=python-env python=3.15 packages='grpcio grpcio-tools hpack protobuf types-protobuf pyyaml types-pyyaml pytest ruff==0.17.9 mypy==2.5.0 build hatchling fastapi uvicorn langgraph langgraph-checkpoint-conformance langgraph-checkpoint-postgres psycopg-binary langchain-openai openai-agents' ;;
esac
prefix=$(pwd)/bin/$name

if [ "$(cat "$prefix/.packages" 2>/dev/null)" != "$prefix $python $packages" ]; then
  rm -rf "$prefix"
  scripts/python-prefix.sh "$python" "$prefix"
  # shellcheck disable=SC2086 # one argument each
  "$prefix/bin/python" -m pip install --quiet --root-user-action ignore $packages
  echo "$prefix $python $packages" >"$prefix/.packages"
fi >&2
echo "$prefix/bin/python"
