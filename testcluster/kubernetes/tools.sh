#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# tools.sh helm|cluster: prints the directory with helm, or with Kubernetes, etcd and CoreDNS. It installs
# them into bin/ from conda-forge. A helm on PATH is used as it is.
set -eu
cd "$(dirname "$0")/../.."
case ${1:-} in
helm)
  if found=$(command -v helm); then
    dirname "$found"
    exit
  fi
  version=4.2.0 packages="kubernetes-helm=$version"
  ;;
cluster)
  version=${KUBERNETES_VERSION:-1.34.3}
  packages="kubernetes-server=$version kubernetes-node=$version kubernetes-client=$version etcd=3.4.16 coredns=1.8.4"
  ;;
*) echo "usage: tools.sh helm|cluster" >&2; exit 2 ;;
esac
prefix=$(pwd)/bin/$1-$version
if [ ! -e "$prefix/complete" ]; then
  command -v micromamba >/dev/null || { echo "install micromamba, which gets $packages from conda-forge" >&2; exit 1; }
  rm -rf "$prefix"
  # shellcheck disable=SC2086 # one argument each
  MAMBA_ROOT_PREFIX=$(pwd)/bin/mamba micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge $packages >&2
  touch "$prefix/complete"
fi
echo "$prefix/bin"
