#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Prints a marker, one "NAME VALUE" line for each fact, an empty line, and the installed files
# in the format of archive.go. parseInspection in host.go reads that.
# shellcheck disable=SC2046 # word splitting puts each fact on one line

echo hastate-facts
echo version $(hanode version 2>/dev/null)
echo package $(cat "$PACKAGE_NOTE" 2>/dev/null)
echo active $(
  systemctl list-units --plain --no-legend --state=active,reloading 'hanode*' keepalived.service |
    cut -d ' ' -f 1
)
if [ -e "$INSTALL_MARKER" ] || [ -e "$ROLLBACK_FILE" ]; then
  echo busy yes
fi
if ! flock -n "$HOST_LOCK" true; then
  echo busy yes
fi
if [ -e "$CONFIG_DIR/hanode.yaml" ] && [ -e "$CONFIG_DIR/.drained-node" ]; then
  echo drained node
elif [ -e "$CONFIG_DIR/hanode.yaml" ] && [ -e "$CONFIG_DIR/.drained" ]; then
  echo drained servers
fi
if grep -qs cluster_id "$DATA_DIR/node.json"; then
  echo member yes
fi
echo node $(sed -n 's/.*"node_id": *"\([^"]*\)".*/\1/p' "$DATA_DIR/node.json" 2>/dev/null)
# Clones share a machine ID, and containers a boot ID, so the network namespace is part of it.
echo machine $(cat /proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/net)
if grep -rqsE '^ *(Bind(ReadOnly)?Paths|Root(Directory|Image)) *=' /etc/systemd/system/hanode*.d; then
  echo mounts yes
fi
# The operator's drop-ins of hanode.service for which the unit of a default model has none of the same name.
units=/etc/systemd/system
for file in "$units"/hanode.service.d/*.conf; do
  name=${file##*/}
  case $name in
  gpu.conf | install.conf | docker.conf | podman.conf) ;;
  *) find "$units"/hanode@.service.d/"$name" "$units"/hanode@default-*.service.d/"$name" 2>/dev/null | grep -q . ||
    [ ! -s "$file" ] || echo override "$name" ;;
  esac
done
if dpkg --status hastate >/dev/null 2>&1 || rpm -q hastate >/dev/null 2>&1; then
  echo packaged yes
fi
echo architecture $(uname -m)
if grep -qsx 'Package: dpkg' /var/lib/dpkg/status; then
  echo format .deb
elif command -v rpm >/dev/null; then
  echo format .rpm
fi
for directory in /usr /var/lib /run; do
  echo "free:$directory" $(df -k --output=avail "$directory" 2>/dev/null | tail -n 1)
done
if [ "$(getenforce 2>/dev/null)" = Enforcing ]; then
  echo selinux-keepalived $(getsebool keepalived_connect_any 2>/dev/null | sed 's/.*> *//')
fi
echo clock $(date +%s)
echo

print_file() {
  content=$(base64 -w 0 "$1" 2>/dev/null)
  # An install may delete a file while it is being read, which is not a failure here.
  case $? in
  0) printf ':%s %s\n' "$content" "$1" ;;
  *) [ ! -e "$1" ] || base64 "$1" >/dev/null || exit 1 ;;
  esac
}

for file in "$CONFIG_DIR"/.installed "$CONFIG_DIR"/.client-keys "$CONFIG_DIR"/* "$CONFIG_DIR"/*/*; do
  if [ -f "$file" ]; then
    print_file "$file"
  fi
done
if keepalived_is_ours; then
  print_file "$KEEPALIVED_CONFIG"
fi
echo end
