#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Paths and functions for the scripts that run as root. scripts.go puts this file before each one.
# shellcheck disable=SC2034 # those scripts use the variables

CONFIG_DIR=/etc/hanode
KEEPALIVED_CONFIG=/etc/keepalived/keepalived.conf
DATA_DIR=/var/lib/hanode
SERVER_DATA_DIR=/var/lib/hanode-servers
BACKUP_DIR=/var/backups/hanode
# This exists while "hanode install" changes the host.
INSTALL_MARKER=/run/hanode-install
# This exists for as long as such a change is unconfirmed.
ROLLBACK_FILE=/run/hanode-rollback.json
# This has the SHA-256 and the version of the last package that was installed and put to use.
PACKAGE_NOTE=/var/cache/hastate-package
# This has that package, and during a change also what is needed to undo the change.
PACKAGE_DIR=/var/cache/hastate-packages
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
