#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# isolated.sh COMMAND...: runs the command in a new network namespace that has only loopback.
exec unshare --map-root-user --net sh -c 'ip link set lo up && exec "$@"' sh "$@"
