#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Paths and functions for the scripts that run as root. scripts.go puts this file before each one.
# shellcheck disable=SC2034 # those scripts use the variables

CONFIG_DIR=/etc/hanode
KEEPALIVED_CONFIG=/etc/keepalived/keepalived.conf
DATA_DIR=/var/lib/hanode
SERVER_DATA_DIR=/var/lib/hanode-servers
# The private keys in CONFIG_DIR are links to files in this directory.
KEY_DIR=/var/lib/hanode-keys
BACKUP_DIR=/var/backups/hanode
# This exists while "hanode install" changes the host.
INSTALL_MARKER=/run/hanode-install
# This exists for as long as such a change is unconfirmed.
ROLLBACK_FILE=/run/hanode-rollback.json
# This has the SHA-256 and the version of the last package that was installed and put to use.
PACKAGE_NOTE=/var/cache/hastate-package
# This has that package, and during a change also what is needed to undo the change.
PACKAGE_DIR=/var/cache/hastate-packages
# This has the host's part of the sealed copy of the fleet's directory. Only root can read it.
COPY_DIR=/var/lib/hastate-fleet
BIN_DIR=/usr/bin
# These are stagingDir and hostLock in scripts.go.
STAGING_DIR=/run/hastate-apply
HOST_LOCK=/run/hastate-apply.lock

# Creates an empty directory that only root can read, and deletes it when the script exits.
create_staging_dir() {
  trap 'rm -rf "$STAGING_DIR"' EXIT
  rm -rf "$STAGING_DIR"
  mkdir -m 700 "$STAGING_DIR"
}

# Runs a command that must not be interrupted. Its output goes to a file, so that a lost connection
# does not kill it, and is shown only if it fails.
run_to_completion() {
  if ! "$@" >"$STAGING_DIR/log" 2>&1; then
    print_as_error <"$STAGING_DIR/log"
    return 1
  fi
}

# Runs dpkg or rpm as soon as no other program has its lock. Unattended upgrades hold that for minutes.
# It reports the wait on descriptor 3, and ends the script after LOCK_PATIENCE seconds.
LOCK_PATIENCE=1800
exec 3>&1
when_unlocked() {
  waited=0
  until said=$(LC_ALL=C "$@" 2>&1 3>&-); do
    case $said in
    *'locked by another process'* | *"can't create transaction lock"*'temporarily unavailable'*) ;;
    *)
      printf '%s\n' "$said"
      return 1
      ;;
    esac
    if [ "$waited" -ge "$LOCK_PATIENCE" ]; then
      echo "another program has held the lock of $1 for $((waited / 60)) minutes: let it finish, or end it" |
        print_as_error >&3
      exit 1
    fi
    if [ $((waited % 30)) = 0 ]; then
      echo "waiting for the lock of $1, which another program holds" >&3 || true
    fi
    sleep 2
    waited=$((waited + 2))
  done
}

# Gives each line the prefix of hanode's errors, by which host.go tells them from progress.
print_as_error() {
  sed 's/^\(hanode: \)\{0,1\}/hanode: /'
}

# Succeeds if keepalived has a configuration that "hactl init" wrote.
keepalived_is_ours() {
  grep -qs 'hactl init' "$KEEPALIVED_CONFIG"
}

remove_virtual_address() {
  if keepalived_is_ours; then
    systemctl -q disable --now keepalived
    mv "$KEEPALIVED_CONFIG" "$KEEPALIVED_CONFIG.removed"
  fi
}
