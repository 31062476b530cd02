#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Stops the nodes on removal (dpkg passes "remove", rpm 0), but not on an upgrade. The data
# directory and the user stay.
case $1 in
remove | 0)
  if [ -d /run/systemd/system ]; then
    systemctl stop hanode-install.service 2>/dev/null || true # it would start the node again
    systemctl disable --now hanode-gate.service || true
    systemctl stop 'hanode@*.service' || true
    systemctl disable hanode@.service || true # all its instances
    systemctl disable --now hanode.service || true
  fi
  # Release 0.3.0 kept no list of the installed files, and the configuration is gone by the time of a purge.
  if cd /etc/hanode 2>/dev/null && [ ! -e .installed ] && grep -qs '^# Written by .hactl init.' hanode.yaml; then
    id=$(sed -n 's/^node_id: "\{0,1\}\([^" ]*\).*/\1/p' hanode.yaml)
    set -- "$PWD/$id.key" "$PWD/$id.pem" "$PWD/ca.pem" "$PWD/client-keys" "$PWD/s3-credentials"
    keepalived=/etc/keepalived/keepalived.conf gpu=/etc/systemd/system/hanode.service.d/gpu.conf
    [ "$(grep -sE '^\s*(vrrp_instance|virtual_server|include)' $keepalived)" != 'vrrp_instance hastate {' ] || set -- "$@" $keepalived
    { sha256sum "$@" 2>/dev/null; echo "59fbf7c8ba70937f76ace2c1bd5cbee13d2b2e03fc6ff880dad19c08e351485a  $gpu"; } >.installed
  fi
  ;;
esac
