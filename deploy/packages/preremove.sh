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
  ;;
esac
