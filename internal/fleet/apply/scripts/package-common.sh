#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Functions for the scripts that handle a package. Their first argument is .deb or .rpm.
format=$1

install_package() {
  if [ "$format" = .deb ]; then
    when_unlocked dpkg --force-confold -i "$1"
  else
    when_unlocked rpm -U --replacepkgs --oldpackage "$1"
  fi
}

# Saves what restore_package needs: the programs, and their package if apply has installed it.
save_package() {
  rm -rf "$PACKAGE_DIR/previous"
  mkdir -p "$PACKAGE_DIR/previous"
  if [ ! -e "$BIN_DIR/hanode" ]; then
    return
  fi
  cp -p "$BIN_DIR/hanode" "$PACKAGE_DIR/previous"
  cp -p "$BIN_DIR/hactl" "$PACKAGE_NOTE" "$PACKAGE_DIR/previous" 2>/dev/null || true
  if [ -e "$PACKAGE_DIR/current" ] && [ "$(cat "$PACKAGE_NOTE")" = "$(package_note "$PACKAGE_DIR/current")" ]; then
    ln "$PACKAGE_DIR/current" "$PACKAGE_DIR/previous/package"
  fi
}

# Prints the content of PACKAGE_NOTE for a package file that is installed.
package_note() {
  # shellcheck disable=SC2046 # the version is split into words as in inspect.sh
  echo "$(sha256sum <"$1" | cut -d ' ' -f 1)" $(hanode version)
}

# Brings back what the host had before save_package.
restore_package() {
  previous=$PACKAGE_DIR/previous
  rm -f "$PACKAGE_NOTE" "$PACKAGE_DIR/current"
  if [ -e "$previous/package" ]; then
    install_package "$previous/package" || return
    mv "$previous/package" "$PACKAGE_DIR/current"
  elif [ -e "$previous/hanode" ]; then
    # A running program cannot be overwritten, but it can be replaced.
    for program in "$previous/hanode" "$previous/hactl"; do
      if [ -e "$program" ]; then
        cp -p "$program" "$BIN_DIR/.hastate-restored" || return
        mv "$BIN_DIR/.hastate-restored" "$BIN_DIR/${program##*/}" || return
      fi
    done
  elif [ "$format" = .deb ]; then
    when_unlocked dpkg --remove hastate || return
  else
    when_unlocked rpm -e hastate || return
  fi
  mv "$previous/${PACKAGE_NOTE##*/}" "$PACKAGE_NOTE" 2>/dev/null
  rm -rf "$previous"
}

reload_nodes() {
  if systemctl -q is-active hanode; then
    hanode install --upgrade
  elif systemctl -q is-active hanode-gate; then
    # The package reloads the gate too, but does not fail if that is refused.
    systemctl reload hanode-gate
  fi
}
