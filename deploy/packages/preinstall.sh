#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs before unpacking. It refuses an upgrade after which a node would not start again, and creates the
# group hanode, which owns /etc/hanode.
set -e
config_dir=${DPKG_ROOT:-}/etc/hanode

# Prints the value of a key in a block of $values, such as "gate listen".
value_of() {
  printf '%s\n' "$values" | sed -n "/^$1:/,/^[a-z]/s/^  $2: *//p" | tr -d "\"'"
}

# Succeeds if a setting is on. An older release does not print it, and ignores its variable.
is_on() {
  [ "$(value_of "$1" "$2")" = true ] || grep -Eqsi "^ *HANODE_$1_$2=[\"']?(true|yes|on|1)" "$config_dir/node.env"
}

is_on_this_host() {
  case $1 in s3://*) return 1 ;; esac
  dir=${1#file://}
  while [ ! -e "$dir" ]; do dir=$(dirname "$dir"); done
  case $(stat -f -c %T "$dir") in
    ext2/ext3 | xfs | btrfs | f2fs | tmpfs | overlay* | zfs) ;;
    *) return 1 ;;
  esac
}

refuse() {
  echo "hastate: nothing was changed, because $1: add $2 to $config_dir/node.env" >&2
  exit 1
}

# The new hanode is not unpacked yet, so the installed one reads the file, and this script judges it.
if values=$(hanode config check -c "$config_dir/hanode.yaml" --print 2>/dev/null); then
  case $(value_of gate listen) in
    '' | 127.* | localhost:* | '[::1]:'*) ;;
    *)
      if [ -z "$(value_of gate api_keys_file)" ] && ! is_on gate open; then
        refuse "the gate needs no key" "HANODE_GATE_API_KEYS_FILE=FILE or HANODE_GATE_OPEN=true"
      fi
      ;;
  esac
  backups=$(value_of backup to)
  if [ -n "$backups" ] && [ "$(value_of backup recipients)" = '[]' ] && ! is_on backup unencrypted &&
    ! is_on_this_host "$backups"; then
    refuse "backups leave this host unencrypted" "HANODE_BACKUP_RECIPIENTS=AGE_PUBLIC_KEY or HANODE_BACKUP_UNENCRYPTED=true"
  fi
fi

getent group hanode >/dev/null || groupadd --system hanode
getent passwd hanode >/dev/null ||
  useradd --system --gid hanode --no-create-home --home-dir /var/lib/hanode --shell /usr/sbin/nologin --comment "hastate node" hanode
