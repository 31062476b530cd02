#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# On a purge, removes the keys and the service's settings. Data stays, and so do keys that cannot be issued again.
keepalived=/etc/keepalived/keepalived.conf

if [ "$1" = purge ]; then
  if grep -qs '^# Written by .hactl init.' $keepalived; then
    [ ! -d /run/systemd/system ] || systemctl disable --now keepalived.service || true
    rm -f $keepalived
  fi
  rm -rf /etc/systemd/system/hanode.service.d /run/hanode-rollback.json
  if [ -d /etc/hanode ]; then
    find /etc/hanode -xdev ! -type d ! -name ca.key ! -exec grep -qs AGE-SECRET-KEY- {} \; -delete
    find /etc/hanode -xdev -type d -empty -delete
  fi
  kept() { [ ! -e "$1" ] || echo "hastate: kept $1 ($2)"; }
  kept /etc/hanode "a CA key or a backup identity"
  kept /var/lib/hanode "the cluster's state"
  kept /var/cache/hanode "the model server's downloads and caches"
  echo "hastate: kept the user hanode, its groups, and any backups"
fi
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi
