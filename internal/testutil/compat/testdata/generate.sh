#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# generate.sh PROGRAMS OUT: write the fixtures into the directory OUT, using hanode, hactl and
# fakeengine of the newest release from the directory PROGRAMS. See README.md.
set -euo pipefail

# In namespaces of its own, all ports are free, and the host's name does not get into the data.
if [ "$(hostname)" != example ]; then
  exec unshare --map-root-user --net --uts sh -c 'ip link set lo up && hostname example && exec "$@"' sh "$0" "$@"
fi
programs=$(realpath "$1")
mkdir -p "$2"
out=$(realpath "$2") work=$(mktemp -d) nodes=()
trap 'stop KILL; rm -rf "$work"' EXIT
export PATH=$programs:$PATH HOME=$work XDG_CONFIG_HOME=$work HACTL_ENDPOINTS=127.0.0.1:17011 HACTL_OPERATOR=operator@example

{
  hactl cert init --dir "$work/certs"
  for name in n1 n2 n3; do hactl cert issue $name --role node --host 127.0.0.1 --dir "$work/certs"; done
  for name in admin stolen lost; do hactl cert issue $name --role admin --dir "$work/certs"; done
} >/dev/null
tls() { # tls NAME: set the array tls to the flags for a certificate
  tls=(--tls-ca "$work/certs/ca.pem" --tls-cert "$work/certs/$1.pem" --tls-key "$work/certs/$1.key")
}
hactl() { tls admin && command hactl "${tls[@]}" "$@"; }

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
  tls "n$1"
  hanode run "${tls[@]}" --node-id "n$1" --listen "${at}1" --http-listen '' "${@:2}" \
    --snapshot-interval 1s --snapshot-threshold 100 --snapshot-trailing 10 \
    --group chat --instance-kind vllm --instance-target "http://${at}2" --instance-address "127.0.0.1:${server_port:-170${1}2}" \
    --instance-interval 100ms --instance-version llama:v1 -- \
    fakeengine -models '{name}-{version}' -dialect vllm -http "${at}2" -control "${at}3" -metrics "${at}4" \
    >>"$work/log" 2>&1 &
  nodes+=($!)
}

start() { # start NAME LOG_STORE FLAG...: a one-node cluster
  mkdir -p "$work/$1/expected"
  cd "$work/$1"
  run_node 1 --data-dir data --bootstrap-expect 1 --log-store "${@:2}"
  await hactl model list
}

lose_quorum() { # add a second voter, kill it and recover, which also records an outage
  run_node 2 --data-dir lost --join "$HACTL_ENDPOINTS"
  await two_voters
  kill -KILL "${nodes[-1]}"
  wait "${nodes[-1]}" 2>/dev/null || true
  unset 'nodes[-1]'
  await hactl recover --yes
  await shows GROUP_PHASE_SERVING primary chat
}
two_voters() { [ "$(shows MEMBER_ROLE_VOTER member list | wc -l)" = 2 ]; }
new_snapshot() { find data/snapshots -name '*.meta' -newer "$work/filled" | grep .; }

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
  hactl group set batch --session-value-bytes 131072 --session-quota 1GiB --yes
  await shows GROUP_PHASE_SERVING primary chat
  lose_quorum
  hactl auth revoke "$work/certs/stolen.pem"
  hactl session -g chat put private secret --label user=42
  hactl session -g chat purge --label user=42 --wait
  for i in $(seq 40); do
    hactl session -g chat put "s$i" "value $i" --owner "owner-$i" --label "n=$i" --pointer "kv=s3://bucket/$i"
  done
  printf '%0100000d' 1 | hactl session -g batch put large -
  printf '\0\1\377' | hactl session -g batch put binary -
  touch "$work/filled"
  await new_snapshot
  kill -STOP "${nodes[0]}"
  cp data/state.db "$work/unflushed.db"
  kill -CONT "${nodes[0]}"
  # These changes come after the snapshot, so a killed node has them only in its log.
  hactl session -g chat append s1 ' and more' --offset 7
  hactl session -g chat put s2 replaced
  hactl session -g chat delete s3
  hactl group pause batch --reason maintenance
  hactl auth revoke "$work/certs/lost.pem"
  await shows name=lost audit
}

record() { # what the release reports is what later versions must report
  hactl model list -o json >expected/models.json
  hactl group list -o json >expected/groups.json
  hactl history chat -o json >expected/history.json
  for group in chat batch; do
    hactl session -g $group list --values -o json >"expected/sessions-$group.json"
  done
  hactl audit -o json >expected/audit.json
  hactl auth revoked -o json >expected/revoked.json
  hactl availability chat -o json >expected/availability.json
}

delete_certificates() { find "$@" \( -name '*.pem' -o -name '*.key' \) -delete; } # they would expire

pack() { # pack NAME FILE...
  tar --sort=name --owner=0 --group=0 --numeric-owner -c expected "${@:2}" | gzip -9n >"$out/$1.tar.gz"
}

for store in bolt segments; do
  while :; do # again if another snapshot has included the last changes
    start $store $store
    fill >/dev/null
    record
    stop KILL
    find data/snapshots -name '*.meta' -newer "$work/unflushed.db" | grep -q . || break
    rm -rf data lost
  done
  cp "$work/unflushed.db" data/state.db # as if the node had died before its next periodic flush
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

start backups segments --backup-to store --backup-keep 1
fill >/dev/null
record
hactl backup now >/dev/null
stop TERM
# Without a model server, no new primary is elected, so both backups hold what was recorded.
tls n1
hanode run "${tls[@]}" --node-id n1 --listen "$HACTL_ENDPOINTS" --http-listen '' --data-dir data \
  --backup-to store --backup-recipients "$(grep -o 'age1.*' "$out/../backup.key")" >>"$work/log" 2>&1 &
nodes+=($!)
await hactl backup now
hactl backup list -o json >expected/backups.json
stop TERM
pack backups store

mkdir -p "$work/init/expected"
cd "$work/init"
HACTL_CONFIG=$work/unused.yaml command hactl init --dir prod --hosts 10.0.0.1,10.0.0.2 --witness 10.0.0.3 --vip 10.0.0.100 \
  --preset llamacpp --backup-to /mnt/backups/prod -- /opt/llama-server --model /srv/model.gguf --metrics >/dev/null
delete_certificates prod
pack init prod

python3 - <<'END' &
from http.server import BaseHTTPRequestHandler, HTTPServer

class Responses(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(b'{"id":"upstream","status":"completed","output":[{"type":"message","role":"assistant","content":"the answer"}]}')

HTTPServer(("127.0.0.1", 17016), Responses).serve_forever()
END
nodes+=($!)
mkdir -p "$work/responses/expected"
cd "$work/responses"
printf 'web: %s\nbatch: %s\n' web-key-0123456789abcdef batch-key-0123456789abcdef >keys
server_port=17016 run_node 1 --data-dir data --bootstrap-expect 1 --instance-fence kill \
  --gate-listen 127.0.0.1:17015 --gate-api-keys-file keys --gate-store-responses --gate-responses-ttl 87600h
await shows GROUP_PHASE_SERVING primary chat
respond() { curl -sSf -H 'Authorization: Bearer web-key-0123456789abcdef' --json "$1" http://127.0.0.1:17015/v1/responses; }
respond '{"input":"first question","user":"42"}' >expected/first.json
respond "{\"input\":\"second question\",\"previous_response_id\":$(jq .id expected/first.json)}" >expected/second.json
stop TERM
pack responses data keys

mkdir -p "$work/fleet/expected" "$work/fleet/prod"
cd "$work/fleet"
echo server-key-0123456789abcdef >prod/remote-key
cat >prod/fleet.yaml <<'END'
version: 1
hosts: [10.0.0.1, 10.0.0.2]
witness: 10.0.0.3
vip: 10.0.0.100
backup_to: /mnt/backups/prod
profile: wan
access_log: true
allow_paths: [/metrics]
keys: {app: [client-key-app], ci: [ci-key-0123456789abcdef]}
models:
  chat:
    preset: vllm
    names: [qwen3, support, "gpt-*"]
    command: /opt/vllm/bin/vllm serve /srv/qwen3 --enable-lora --lora-modules support=/srv/support
    env: {HF_HUB_OFFLINE: "1"}
    gpus: [0, 1]
    per_host: {10.0.0.2: {gpus: [0+1]}}
    store_responses: true
  embed:
    preset: llamacpp
    command: /opt/llama-server --model /srv/embed.gguf --embedding --metrics
    single_primary: true
  small:
    preset: ollama
    names: ["gemma*"]
    model: gemma3:1b
    command: /usr/bin/ollama serve
    hosts: [10.0.0.2]
  remote:
    preset: sglang
    urls: [http://10.0.0.7:30000, http://10.0.0.8:30000]
    api_key_file: remote-key
END
init() { HACTL_CONFIG=$work/unused.yaml command hactl init --dir prod >/dev/null; }
init
sed -i 's/gpus: \[0, 1\]/gpus: [1, 2]/' prod/fleet.yaml # only init.yaml now tells which ports the servers have
init
delete_certificates prod
pack fleet prod

mkdir -p "$work/spares/expected" "$work/spares/prod/secrets"
cd "$work/spares"
echo batch-key-0123456789abcdef >prod/secrets/batch
echo license-from-a-file >prod/secrets/license
cat >prod/fleet.yaml <<'END'
version: 1
hosts: [10.0.0.1, 10.0.0.2, 10.0.0.3]
keys:
  app: [client-key-app, {value: APP_KEY_WRITTEN_OUT}]
  batch: {keys: [{file: secrets/batch}], rate: 1000/day}
  ci: {env: CI_KEY, models: [chat], rate: 100/min, concurrent: 4}
x-vllm: &vllm
  preset: vllm
  env: {HF_TOKEN: {env: HUB_TOKEN}, LICENSE: {file: secrets/license}}
  spares: {10.0.0.3: [0]}
models:
  chat:
    <<: *vllm
    command: /opt/vllm/bin/vllm serve /srv/chat
    hosts: [10.0.0.1]
    stall: {decode: 1m, prefill: 10m, idle: 30s}
  code:
    <<: *vllm
    command: /opt/vllm/bin/vllm serve /srv/code --host 127.0.0.1 --port {port} --served-model-name code
    verbatim: true
    hosts: [10.0.0.2]
  embed: {preset: llamacpp, command: /opt/llama-server --model /srv/embed.gguf --embedding, hosts: [10.0.0.1], gpus: [1]}
END
export CI_KEY=ci-key-0123456789abcdef HUB_TOKEN=token-from-a-variable
init
sed -i '/embed:/d' prod/fleet.yaml # init.yaml now has a history, and a step that is left to do
init
delete_certificates prod
pack spares prod

mkdir -p "$work/across/expected" "$work/across/prod"
cd "$work/across"
cat >prod/fleet.yaml <<'END'
version: 1
hosts: [10.0.0.1, 10.0.0.2]
witness: 10.0.0.3
app_gates: [10.0.1.5, "10.0.1.6:/srv/shop/app-gate"]
certificate_lifetime: 90d
seal_secret: {env: FLEET_SECRET}
models:
  big:
    preset: vllm
    command: /opt/vllm/bin/vllm serve /srv/big -tp 2 -pp 2
    across: [[10.0.0.1, 10.0.0.2]]
    gpus: [0+1]
    check: rocm-smi -d {gpu}
  notes:
    preset: grpc
    command: /opt/notes -address 127.0.0.1:{port} -target 127.0.0.1:{port2} -certs {certs}
    single_primary: true
    check: off
END
FLEET_SECRET=seal-secret-0123456789abcdef init
delete_certificates prod
pack across prod

# The host's node runs, but ssh does not reach it. So apply records a removed key in the cluster,
# and the host keeps its old files.
mkdir -p "$work/removed-keys/expected" "$work/removed-keys/prod" "$work/unreachable"
cd "$work/removed-keys"
printf '#!/bin/sh\nexit 255\n' >"$work/unreachable/ssh"
chmod +x "$work/unreachable/ssh"
operator() { env -u HACTL_ENDPOINTS HOME="$PWD" XDG_CONFIG_HOME="$PWD" PATH="$work/unreachable:$PATH" hactl "$@"; }
apply() { # apply REVISION: the command fails after it has recorded that revision
  operator apply --dir prod --yes >>"$work/log" 2>&1 || true
  operator session -g hastate-fleet get revision --value | jq -e ".number == $1" >/dev/null
}
cat >prod/fleet.yaml <<'END'
version: 1
hosts: [127.0.0.1]
keys:
  app: [kept-key-0123456789abcdef]
  ci: {keys: [limited-key-0123456789abcdef], models: [chat], rate: 1/day, concurrent: 4}
  old: [removed-key-0123456789abcdef]
models:
  chat: {preset: vllm, urls: ["http://127.0.0.1:17016"]}
  code: {preset: vllm, urls: ["http://127.0.0.1:17017"]}
END
operator init --dir prod >/dev/null
cp -r prod/127.0.0.1 installed
hanode run --config installed/hanode.yaml --data-dir data >>"$work/log" 2>&1 &
nodes+=($!)
await operator model list
apply 1
sed -i '/old:/d' prod/fleet.yaml
apply 2
operator status -o json >expected/status.json || true # it has problems
stop TERM
delete_certificates prod installed
pack removed-keys data installed prod

mkdir -p "$work/versions/expected" "$work/versions/prod"
cd "$work/versions"
cat >prod/fleet.yaml <<'END'
version: 1
hosts: [127.0.0.1]
keys: {default: [client-key], old: [client-key-old]}
models:
  chat: {preset: vllm, version: "smol:v2", command: "vllm serve /srv/{name}-{version}"}
END
operator init --dir prod >/dev/null
cp -r prod/127.0.0.1 installed
hanode run --config installed/hanode.yaml --data-dir data >>"$work/log" 2>&1 &
nodes+=($!)
await operator model list
sed -i 's/, old: \[client-key-old\]//' prod/fleet.yaml
apply 2
operator session -g hastate-fleet get revision --value >stored-revision.json
stop TERM
delete_certificates prod
pack versions prod stored-revision.json

rm -f "$out/contexts.yaml"
set_context() { HACTL_CONFIG=$out/contexts.yaml operator context set "$@" >/dev/null; }
set_context private --endpoints 127.0.0.2:7001 --ssh
set_context direct --endpoints 127.0.0.1:7001

# Two balanced servers. While the killed primary's lease runs out, the other one covers the outage.
mkdir -p "$work/pool/expected"
cd "$work/pool"
run_node 1 --data-dir data --bootstrap-expect 1 --gate-listen 127.0.0.1:17015 --gate-balance spread
await shows GROUP_PHASE_SERVING primary chat
run_node 2 --data-dir standby --replica --join "$HACTL_ENDPOINTS" --gate-listen 127.0.0.1:17025 --gate-balance spread
await hactl switchover chat --to n2
sleep 2 # a server covers no outage that begins just after it was the primary
kill -KILL "${nodes[-1]}"
wait "${nodes[-1]}" 2>/dev/null || true
unset 'nodes[-1]'
lost_node_is_covered() { hactl session -g hastate-fleet get covered-outages/chat --value | jq -e '.parts[] | select(.cause == 1)'; }
await lost_node_is_covered
await shows GROUP_PHASE_SERVING primary chat
hactl availability chat -o json >expected/availability.json
stop TERM
pack pool data

# The records of a server that hangs and of a spare, and the baseline of a server that works.
mkdir -p "$work/health/expected"
cd "$work/health"
run_node 1 --data-dir data --bootstrap-expect 1 --gate-listen 127.0.0.1:17015
await shows GROUP_PHASE_SERVING primary chat
await grep '"token_time_ns":[1-9]' data/baseline-chat.json
run_node 2 --data-dir hung --replica --join "$HACTL_ENDPOINTS" --gate-listen 127.0.0.1:17025 --instance-stall-idle 2s
run_node 3 --data-dir spare --replica --join "$HACTL_ENDPOINTS" --gate-listen 127.0.0.1:17035 --child-spare-gpus 0
instance() { hactl group show chat -o json | jq -e ".instances[] | select(.node_id == \"$1\") | $2"; }
await instance n2 '.state == "INSTANCE_STATE_READY"'
curl -sSf -o /dev/null http://127.0.0.1:17023/fault -d '{"hang": "engine"}'
await instance n2 '.code == "stalled"'
await instance n3 .spare_state
hactl group show chat -o json >expected/group.json
stop TERM
pack health data

# The node's server crashes once. A script then stands in for the next binary of a reload: it passes
# the check, saves what it is told, and declines, so the node goes on with its own binary.
mkdir -p "$work/reload/bin"
cd "$work/reload"
ln -s "$programs/hanode" bin/hanode
PATH=$PWD/bin:$PATH run_node 1 --data-dir data --bootstrap-expect 1 --gate-listen 127.0.0.1:17015 --instance-fence gate
await shows GROUP_PHASE_SERVING primary chat
keeper=$(pgrep -P "${nodes[0]}")
kill -KILL "$(pgrep -P "$keeper")"
await shows '"returned_unix_ms": "[1-9]' history chat
await shows GROUP_PHASE_SERVING primary chat
hactl history chat -o json >"$out/handover-history.json"
rm bin/hanode
cat >bin/hanode <<'END'
#!/usr/bin/env python3
import json, os, pathlib

os.set_blocking(3, True)
message = open(3, "rb", closefd=False).readline()
if json.loads(message)["State"]["CheckOnly"]:
    os.write(3, b'""\n"\\nversion "\n')  # no failure, and then the reply
else:
    pathlib.Path("handover.json").write_bytes(message)
    os.write(3, b'"saved"\n')
END
chmod +x bin/hanode
hanode reload --force "${nodes[0]}" >>"$work/log" 2>&1 || true
jq .State handover.json >"$out/handover.json"
stop TERM
