#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# revisions.sh HACTL DIRECTORY: writes the fixture fleet.tar.gz that README.md describes under revisions/.
set -euo pipefail
hactl=$(realpath "$1")
mkdir -p "$2"
out=$(realpath "$2")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir prod
cat >prod/fleet.yaml <<'END'
version: 1
hosts: [10.0.0.1, 10.0.0.2, 10.0.0.3]
keys:
  app: [client-key-app]
  ci: {keys: [client-key-ci], models: [chat], rate: 100/min, concurrent: 4}
models:
  chat: {preset: vllm, command: /opt/vllm/bin/vllm serve /srv/chat, hosts: [10.0.0.1], spares: {10.0.0.3: [0]}}
  code: {preset: vllm, command: /opt/vllm/bin/vllm serve /srv/code, hosts: [10.0.0.2], spares: {10.0.0.3: [0]}}
  embed: {preset: llamacpp, command: /opt/llama-server --model /srv/embed.gguf --embedding, hosts: [10.0.0.1], gpus: [1]}
END
HOME=$work XDG_CONFIG_HOME=$work "$hactl" init --dir prod >/dev/null
sed -i '/embed:/d' prod/fleet.yaml
HOME=$work XDG_CONFIG_HOME=$work "$hactl" init --dir prod >/dev/null
find prod \( -name '*.pem' -o -name '*.key' \) -delete
tar --sort=name --owner=0 --group=0 --numeric-owner -c prod | gzip -9n >"$out/fleet.tar.gz"
