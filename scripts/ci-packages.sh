#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# ci-packages.sh [release]: installs the programs that .ci/run needs and does not find: from Debian, as root or with sudo.
set -eu
cd "$(dirname "$0")/.."

programs="make:make git:git curl:curl gcc:gcc chromium:chromium promtool:prometheus systemd-analyze:systemd shellcheck:shellcheck
  ip:iproute2 nft:nftables e2fsck:e2fsprogs haproxy:haproxy nginx:nginx openssl:openssl jq:jq pgrep:procps keepalived:keepalived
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
