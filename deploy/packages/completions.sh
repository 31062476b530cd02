#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Writes the shell completions that the packages and archives contain into bin/completions/.
set -eu
cd "$(dirname "$0")/../.."
out=bin/completions
mkdir -p $out/bash $out/zsh $out/fish
for name in hanode hactl; do
  # With the flags of the release build, so that it shares its build cache.
  CGO_ENABLED=0 go build -trimpath -o $out/$name ./cmd/$name
  $out/$name completion bash >$out/bash/$name
  $out/$name completion zsh >$out/zsh/_$name
  $out/$name completion fish >$out/fish/$name.fish
  rm $out/$name
done
