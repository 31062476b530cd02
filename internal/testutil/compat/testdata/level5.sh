#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# level5.sh BIN DIRECTORY: writes the fixture cluster.tar.gz that README.md describes under level5/.
set -euo pipefail
bin=$(realpath "$1")
mkdir -p "$2"
out=$(realpath "$2")
work=$(mktemp -d)
node=
trap '[ -z "$node" ] || kill -9 "$node"; rm -rf "$work"' EXIT
cd "$work"
port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
grpc=127.0.0.1:$(port)
api=127.0.0.1:$(port)
hactl() { HOME=$work XDG_CONFIG_HOME=$work "$bin/hactl" --endpoints "$grpc" --timeout 1m "$@" >/dev/null; }

start() {
	"$bin/hanode" run --node-id n1 --data-dir data --bootstrap-expect 1 \
		--listen "$grpc" --api-listen "$api" --http-listen "127.0.0.1:$(port)" 2>>node.log &
	node=$!
}

# write GROUP makes each change that needs level 5.
write() {
	hactl group set "$1" --session-quota 1000 --yes
	curl -fsS "http://$api/v1/groups/$1/sessions/s/append" -d '{"data": "aGk=", "labels": {"user": "ann"}}' >/dev/null
}

start
write in-file
kill "$node"
wait "$node"
start
write second
hactl snapshot save archive.hasnap
write only-from-log
kill -9 "$node"
wait "$node" || true
node=
rm data/place
tar --sort=name --owner=0 --group=0 --numeric-owner --sparse -c data archive.hasnap | gzip -9n >"$out/cluster.tar.gz"
