#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# On a purge, removes the files that `hanode install` wrote, unless they have changed since, and lists what stays.
keepalived=/etc/keepalived/keepalived.conf units=/etc/systemd/system manifest=/etc/hanode/.installed
keys=/var/lib/hanode-keys

if [ "$1" = purge ]; then
  [ ! -f $manifest ] || while read -r sum path; do
    printf '%s  %s\n' "$sum" "$path" | sha256sum --check --status 2>/dev/null || continue
    if [ "$path" = $keepalived ] && [ -d /run/systemd/system ]; then
      systemctl disable --now keepalived.service </dev/null || true
    fi
    case $(readlink "$path") in "$keys"/*) rm -f "$(readlink "$path")" ;; esac
    rm -f "$path"
  done <$manifest
  rm -f $manifest $units/hanode.service.d/install.conf /run/hanode-rollback.json /etc/hanode/.drained*
  rm -rf /var/cache/hastate-package /var/cache/hastate-packages /var/cache/hanode-gate
  rmdir /etc/hanode/*/ /etc/hanode $units/hanode.service.d $units/hanode@*.service.d $units/hanode-weights@.service.d 2>/dev/null
  rmdir $keys/*/*/ $keys/*/ $keys 2>/dev/null
  kept() { [ ! -e "$1" ] || echo "hastate: kept $1 ($2)"; }
  for path in /etc/hanode/* "$units"/hanode.service.d/* "$units"/hanode@*.service.d/*; do kept "$path" "added or changed on this host; it may have secrets"; done
  ! grep -qs hanode $keepalived || kept $keepalived "changed on this host; remove its hastate parts"
  kept $keys "private keys"
  kept /etc/hanode-gate "the bundle of hanode gate; it has a private key"
  kept /var/lib/hanode "the cluster's state"
  kept /var/lib/hanode-servers "copies of that state"
  kept /var/backups/hanode "files that were edited on this host, and then replaced; they may have secrets"
  kept /var/cache/hanode "the model server's downloads and caches"
  echo "hastate: kept the user hanode, its groups, and any backups"
fi
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi
