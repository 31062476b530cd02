#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# model-server.sh ollama|llama-server|whisper-server|minio|caddy|pg_ctl: where a real server for the tests is. It takes the one on
# PATH, or else installs one into bin/ from conda-forge, if micromamba is there. Ollama can also be built from its Go
# module, which takes minutes: not in CI.
set -eu
cd "$(dirname "$0")/.."
bin=$(pwd)/bin

case ${1:-} in
ollama) package="ollama=0.24.0=cpu*" ;;
llama-server) package="llama.cpp=9222=cpu*" ;;
whisper-server) package="whisper.cpp=1.8.3" ;;
minio) package="minio-server=2025.01.20.14.49.07" ;;
caddy) package="caddy=2.11.2" ;;
pg_ctl) package="postgresql=18.6" ;;
*) echo "usage: model-server.sh ollama|llama-server|whisper-server|minio|caddy|pg_ctl" >&2; exit 2 ;;
esac
name=$1 folder=$bin/$1-$(echo "$package" | cut -d= -f2)

if command -v "$name"; then
  exit
fi
remedy="$name is not there: put it on PATH, or install micromamba, which gets it from conda-forge"
if [ ! -e "$folder/complete" ] && command -v micromamba >/dev/null; then
  remedy="micromamba could not install it"
  rm -rf "$folder" # what was interrupted is no folder to install into
  # Each into a folder of its own: they have libraries of the same names.
  if MAMBA_ROOT_PREFIX=$bin/mamba micromamba create --yes --prefix "$folder" --override-channels --channel conda-forge "$package" >&2; then
    touch "$folder/complete"
  fi
fi
if [ -e "$folder/complete" ]; then
  echo "$folder/bin/$name"
  exit
fi
if [ "$name" = ollama ] && [ -z "${CI:-}" ]; then
  # Newer releases do not build from their Go module.
  version=v0.6.8
  [ -e "$bin/ollama-$version/ollama" ] ||
    GOBIN=$bin/ollama-$version CGO_ENABLED=1 nice go install "github.com/ollama/ollama@$version" >&2
  echo "$bin/ollama-$version/ollama"
  exit
fi
echo "$remedy" >&2
exit 1
