#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# PID 1 of a host in TestProduction. Private mounts make it a machine with the package and a model server installed.
set -euo pipefail
[ $$ = 1 ] || { echo "this script must run in its own namespaces" >&2; exit 1; }
hanode=$1 llama=$2 model=$3 packages=../../deploy/packages

mount -t tmpfs -o mode=755 none /run
mkdir -p /run/{home,root/{etc/hanode,usr/{share/hastate,local/bin},var/lib/hanode,opt/llama.cpp,srv,mnt}}
cp /etc/ld.so.cache /run/root/etc
cp $packages/hanode.yaml /run/root/etc/hanode
cp $packages/gpu.conf /run/root/usr/share/hastate
install -m 755 "$hanode" testdata/production/systemctl /run/root/usr/local/bin
install -m 644 "$model" /run/root/srv/model.gguf
mount --bind "$(dirname "$(realpath "$llama")")/.." /run/root/opt/llama.cpp
printf 'root:x:0:0::/:\nhanode:x:900:900::/var/lib/hanode:\n' >/run/root/etc/passwd
printf 'root:x:0:\nhanode:x:900:\n' >/run/root/etc/group
chown 900:900 /run/root/var/lib/hanode
for dir in /etc /usr/share /usr/local /var/lib /opt /srv /mnt; do mount --rbind /run/root$dir $dir; done
ip link set lo up

echo booted >/run/journal
tail -f /run/journal &
wait
