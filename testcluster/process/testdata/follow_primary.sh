# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash
# Runs the followers in DIR beside three nodes. The node that they ask first has the primary, and freezes.

ln -s "$PWD/../clients/node_modules" "$PWD/../../proto" "$DIR"
cd "$DIR" || exit
trap 'kill -9 $(jobs -p); tail -n 20 ./*.out' EXIT
export HACTL_ENDPOINTS=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003
await() {
  until "$@"; do
    ((SECONDS < 150)) || { echo "timed out: $*"; exit 1; }
    sleep 0.2
  done
}

for i in 3 2 1; do
  hanode run --node-id n$i --data-dir data$i --bootstrap-expect 3 --join $HACTL_ENDPOINTS \
    --listen 127.0.0.1:700$i --http-listen 127.0.0.1:710$i --instance-kind vllm --instance-target http://127.0.0.1:800$i \
    --instance-address 127.0.0.1:800$i -- "$ENGINE" -http 127.0.0.1:800$i -control 127.0.0.1:809$i >n$i.log 2>&1 &
done
first=$!
on_first() { curl -sf 127.0.0.1:7101/primary || { hactl switchover --to n1; false; }; }
await on_first

bash follow.sh >grpcurl.out 2>&1 &
node follow.mjs >node.out 2>&1 &
follow() { for out in grpcurl.out node.out; do grep -o '127.0.0.1:800.' $out | tail -n 1 | grep -q "$1" || return; done; }
await follow 8001
kill -STOP $first
await follow '800[23]'
