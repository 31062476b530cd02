#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# On a purge, removes the files that `hanode install` wrote, unless they have changed since, and lists what stays.
# On a rollback, gives the nodes their secret files back.
keepalived=/etc/keepalived/keepalived.conf units=/etc/systemd/system manifest=/etc/hanode/.installed

# The next package's files are in place by now. If its unit passes no secrets, its nodes read them themselves.
next_unit=/usr/lib/systemd/system/hanode.service keys=/etc/hanode/client-keys
if [ -f $manifest ] && [ -f $next_unit ] && ! grep -q '\.secrets\.env' $next_unit; then
  # An edit may have removed a key, which must not return. The older release refuses such a file.
  if [ -f /etc/hanode/.client-keys ] && grep -qxF "$(sha256sum $keys)" $manifest; then
    chgrp hanode /etc/hanode/.client-keys && chmod 640 /etc/hanode/.client-keys && mv /etc/hanode/.client-keys $keys
    sed -i "s|^[0-9a-f]*  $keys\$|$(sha256sum $keys)|; \\|/\\.client-keys\$|d" $manifest
  fi
  rm -f /etc/hanode/.secrets.env /etc/hanode/*/.secrets.env
  sed -i '\|/\.secrets\.env$|d' $manifest
  while read -r _ path; do
    case $path in
    /etc/hanode/.client-keys) ;;
    /etc/hanode/*) [ ! -f "$path" ] || { chgrp hanode "$path" && chmod 640 "$path"; } ;;
    esac
  done <$manifest
fi

if [ "$1" = purge ]; then
  [ ! -f $manifest ] || while read -r sum path; do
    printf '%s  %s\n' "$sum" "$path" | sha256sum --check --status 2>/dev/null || continue
    if [ "$path" = $keepalived ] && [ -d /run/systemd/system ]; then
      systemctl disable --now keepalived.service </dev/null || true
    fi
    rm -f "$path"
  done <$manifest
  rm -f $manifest $units/hanode.service.d/install.conf /run/hanode-rollback.json /etc/hanode/.drained*
  rm -rf /var/cache/hastate-package /var/cache/hastate-packages /var/cache/hanode-gate
  rmdir /etc/hanode/*/ /etc/hanode $units/hanode.service.d $units/hanode@*.service.d $units/hanode-weights@.service.d 2>/dev/null
  kept() { [ ! -e "$1" ] || echo "hastate: kept $1 ($2)"; }
  for path in /etc/hanode/* "$units"/hanode.service.d/* "$units"/hanode@*.service.d/*; do kept "$path" "added or changed on this host; it may have secrets"; done
  ! grep -qs hanode $keepalived || kept $keepalived "changed on this host; remove its hastate parts"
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
