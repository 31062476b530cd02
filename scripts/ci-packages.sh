#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# ci-packages.sh [release]: installs the programs that .ci/run needs and does not find: from Debian, as root or with sudo, and
# Node.js from conda-forge into bin/nodejs, because Debian's is too old for the linter.
set -eu
cd "$(dirname "$0")/.."

programs="make:make git:git curl:curl gcc:gcc chromium:chromium promtool:prometheus systemd-analyze:systemd shellcheck:shellcheck
  ip:iproute2 nft:nftables e2fsck:e2fsprogs haproxy:haproxy nginx:nginx openssl:openssl jq:jq keepalived:keepalived
  mmdebstrap:mmdebstrap tcsh:tcsh fish:fish zsh:zsh"
if [ "${1:-}" = release ]; then
  programs="$programs containerd:containerd runc:runc /usr/lib/cni/bridge:containernetworking-plugins
    buildah:buildah iptables:iptables conntrack:conntrack flite:flite"
fi

missing=
for pair in $programs; do
  command -v "${pair%:*}" >/dev/null || missing="$missing ${pair#*:}"
done
if [ -n "$missing" ]; then
  sudo=
  [ "$(id -u)" = 0 ] || sudo=sudo
  $sudo apt-get update -qq
  # shellcheck disable=SC2086 # one argument each
  $sudo env DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends $missing fonts-dejavu-core
fi

if ! command -v npm >/dev/null || ! node -e 'process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)'; then
  command -v micromamba >/dev/null || { echo "Node.js 20 or later is missing: install it, or micromamba" >&2; exit 1; }
  MAMBA_ROOT_PREFIX=$(pwd)/bin/mamba micromamba create --quiet --yes --prefix "$(pwd)/bin/nodejs" \
    --override-channels --channel conda-forge 'nodejs>=22'
fi
