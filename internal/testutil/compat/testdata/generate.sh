#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# generate.sh PROGRAMS OUT: write the fixtures into the directory OUT, using hanode, hactl and
# fakeengine of a release from the directory PROGRAMS. See README.md.
set -euo pipefail
programs=$(realpath "$1")
mkdir -p "$2"
out=$(realpath "$2") work=$(mktemp -d) nodes=()
trap 'stop KILL; rm -rf "$work"' EXIT
export PATH=$programs:$PATH HACTL_ENDPOINTS=127.0.0.1:17011

await() { # await COMMAND...: repeat it until it succeeds, for up to a minute
  for _ in $(seq 300); do
    "$@" >/dev/null 2>&1 && return
    sleep 0.2
  done
  echo "timeout: $*" >&2
  return 1
}
shows() { hactl "${@:2}" -o json | grep "$1"; }
digest() { printf 'sha256:%064d' "$1"; }

run_node() { # run_node NUMBER FLAG...: a node with a model server in group chat
  local at=127.0.0.1:170$1
  hanode run --node-id "n$1" --listen "${at}1" --http-listen '' "${@:2}" \
    --snapshot-interval 1s --snapshot-threshold 100 --snapshot-trailing 10 \
    --group chat --instance-kind vllm --instance-target "http://${at}2" --instance-address "${at}2" \
    --instance-interval 100ms --instance-version llama:v1 -- \
    fakeengine -models '{name}-{version}' -dialect vllm -http "${at}2" -control "${at}3" -metrics "${at}4" \
    >>"$work/log" 2>&1 &
  nodes+=($!)
}

start() { # start NAME LOG_STORE: a one-node cluster
  mkdir -p "$work/$1/expected"
  cd "$work/$1"
  run_node 1 --data-dir data --bootstrap-expect 1 --log-store "$2"
  await hactl model list
}

stop() { # stop SIGNAL
  for pid in "${nodes[@]}"; do
    kill "-$1" "$pid"
    wait "$pid" 2>/dev/null || true
  done
  nodes=()
  sed -i "1s/[0-9a-f]/0/g" "$work"/*/data/place # the boot ID of this host
}

fill() {
  for v in 1 2; do
    hactl model register "llama:v$v" --digest "$(digest $v)" --engine vllm --uri "hf:org/llama-$v" --size 1024 --label tier=gold
  done
  hactl model alias llama champion v1
  hactl group set chat --model llama:v1 --drain 2s --max-failovers 7 --preferred-zone east --yes
  hactl group set batch --session-value-bytes 131072 --yes
  await shows GROUP_PHASE_SERVING primary chat
  for i in $(seq 40); do
    hactl session -g chat put "s$i" "value $i" --owner "owner-$i" --label "n=$i" --pointer "kv=s3://bucket/$i"
  done
  printf '%0100000d' 1 | hactl session -g batch put large -
  printf '\0\1\377' | hactl session -g batch put binary - --ttl 720h
  await compgen -G 'data/snapshots/*.meta'
  # These changes come after the snapshot, so a killed node has them only in its log.
  hactl session -g chat append s1 ' and more' --offset 7
  hactl session -g chat put s2 replaced
  hactl session -g chat delete s3
  hactl group pause batch --reason maintenance
}

record() { # what the release reports is what later versions must report
  hactl model list -o json >expected/models.json
  hactl group list -o json >expected/groups.json
  hactl history chat -o json >expected/history.json
  for group in chat batch; do
    hactl session -g $group list --values -o json >"expected/sessions-$group.json"
  done
}

pack() { # pack NAME FILE...
  tar --sort=name --owner=0 --group=0 --numeric-owner -c expected "${@:2}" | gzip -9n >"$out/$1.tar.gz"
}

for store in bolt segments; do
  start $store $store
  fill >/dev/null
  record
  stop KILL
  pack $store data
done

start archive segments
fill >/dev/null
record
hactl snapshot save state.hasnap >/dev/null
stop TERM
pack archive state.hasnap

start rollout segments
fill >/dev/null
# A rollout needs a standby. As a replica it has no vote, so the data of n1 opens without it.
run_node 2 --data-dir standby --replica --join "$HACTL_ENDPOINTS"
await hactl rollout start chat llama:v2 --bake 24h --step-timeout 1h
await shows '"bake_left_ms": "[1-9]' rollout status chat
record
hactl rollout status chat -o json >expected/rollout.json
stop TERM # flushes the rollout to the state file
pack rollout data
