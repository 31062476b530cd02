#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Runs before unpacking. It creates the group hanode, which owns /etc/hanode.
set -e

getent group hanode >/dev/null || groupadd --system hanode
getent passwd hanode >/dev/null ||
  useradd --system --gid hanode --no-create-home --home-dir /var/lib/hanode --shell /usr/sbin/nologin --comment "hastate node" hanode
