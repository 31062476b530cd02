# Sample configuration of hanode: every key with its default. Keys that are not
# known are refused. Order of precedence: defaults < this file < environment
# (HANODE_NODE_ID, ...) < flags (--node-id, ...).

# Unique name of this node; it never changes for a data folder. Required.
node_id: ""
# Folder of this node alone. Required.
data_dir: ""

# gRPC port: the API, and the traffic between the nodes.
listen: 127.0.0.1:7001
# The same port as the others reach it; empty: listen.
advertise: ""
# HTTP port; empty: none. /livez: the process is sound, restart it if not. /readyz: it knows a leader
# and has caught up; no reason for a restart. /primary, /standby: the model server beside it. /metrics.
http_listen: 127.0.0.1:7101
# Let anybody who reaches the HTTP port take profiles of this process, at /debug/pprof/.
pprof: false

# The gate: a port for the clients of the model servers. Whichever node they ask, the
# primary answers, and while nobody serves they wait.
gate:
  # Its address; empty: none.
  listen: ""
  # The same port as other gates reach it; empty: listen, with the host of advertise if
  # listen is every interface.
  advertise: ""
  # Certificate and key that clients are shown, read again when they change; empty: plaintext,
  # off loopback only with allow_plaintext.
  tls:
    cert: ""
    key: ""
  # The group of requests that name none and fit no route; empty: that of the only instance
  # beside this node, or else "default".
  group: ""
  # Write a line for each request.
  access_log: false
  # Continue an interrupted completion stream on the next primary: same (only with temperature 0
  # or a seed) or any (the rest may differ). Empty: the stream fails. A route may set its own.
  resume: ""
  # CIDR ranges or IP addresses of load balancers whose Forwarded and X-Forwarded-* headers are
  # kept. If any are listed, those headers are dropped from other clients.
  trusted_proxies: []
  # Send the model server its own address as Host instead of the client's. The ollama preset does
  # this by itself.
  rewrite_host: false
  limits:
    # Requests under way, those that wait for a primary, and how long each may wait. A
    # switchover lets running requests finish first (the group's drain, 10s).
    requests: 16384
    held: 4096
    hold_time: 30s
    # Bytes of request bodies that are kept for a second attempt: all together, and the most of
    # one. Longer ones are sent once.
    kept_bytes: 67108864
    kept_body: 4194304
    # Headers of a request: their size, and how long they may take.
    header_bytes: 65536
    header_time: 10s
    # How long a client may stop in the middle of sending, or take nothing of its answer. Pauses
    # of the model server do not count.
    slow: 1m
    # How long a connection without requests is kept.
    idle: 2m
  # Which group a request is for; the first that fits counts, and without one it is the
  # group above. A client may name its group in the header X-HA-Group. For example:
  #
  # routes:
  #   - host: chat.example.org   # or "*.example.org"; empty: any
  #     path: /chat              # and all below; empty: any
  #     group: chat
  #     strip_path: true         # the model server sees the path without /chat
  #     standbys: false          # the requests only read: ready standbys answer them in turn
  #     resume: same             # a streamed completion whose primary is lost goes on at the next one:
  #                              # same (temperature 0 or a seed), any (its rest may differ); empty: it breaks off
  routes: []

# If there is no cluster yet, begin one when this many nodes have found each other through
# join. It may stay set. 0: never begin one.
bootstrap_expect: 0
# gRPC addresses of other nodes.
join: []
# Join without a vote.
replica: false

# Timeouts, the same on every node: fast (lease 580ms), lan (1.18s), wan (4s).
profile: lan

# Serve and dial without TLS also off loopback.
allow_plaintext: false
# Mutual TLS: certificate and key of this node, and the authority that other
# nodes and clients must be signed by. All three or none. The certificate names
# the node id and the host of its address (subject alternative names). New files
# are read without a restart (docs/certificates.md).
tls:
  cert: ""
  key: ""
  ca: ""

# When the Raft log is compacted.
snapshot:
  # Time between two looks.
  interval: 30s
  # Entries since the last snapshot that make one worth while.
  threshold: 8192
  # Entries kept for followers that are a little behind.
  trailing: 16384
  # A log that is larger than this is compacted at once, down to half of it.
  log_bytes: 536870912

# How the Raft log is kept: segments (preallocated files, one fdatasync a write) or bolt
# (a bbolt file, two). Empty: as it is in the data folder, segments in a new one. To change
# it for a folder: hanode migrate-log.
log_store: ""

# Priority for the processor, -20 (first) to 19. A node needs little of it but must not wait
# for it: on a host whose cores are all busy its primary would lose the lease. Below 0 it
# needs root or CAP_SYS_NICE, and stays as it was started without (systemd: Nice=-10). It counts
# for the whole host if the node leads its session, as services do. In a cgroup with processor
# weights only those count between services: give it more (systemd: CPUWeight=1000).
nice: -10

log:
  # debug, info, warn or error
  level: info
  # text or json
  format: text

# The model server, if hanode starts it itself: hanode run -- COMMAND ARGS does the same. It is
# the one instance below, and needs no demote.
child:
  # Command and arguments, for example [vllm, serve, MODEL]; it stays in the foreground. One that
  # has somebody else run the server, as docker does, is refused: it could not be ended. With
  # {name}, {version} or {digest} in it the server is started with the model that its group
  # wants, and anew when that changes; version of the instance is the first.
  command: []
  # When it ends: always start it again, or never: then the node hands over and ends, too.
  restart: always
  # So many ends within a window are a crash loop: it is left alone for a window, or until
  # hanode itself gets SIGUSR1 (the whole service would end the server, too):
  # kill -USR1 $(systemctl show -p MainPID --value UNIT)
  crashes: 5
  window: 10m
  # Time that it may take to get ready, for example 2h: one whose start hangs, over a download or a
  # device, is ended then, which counts as a crash. 0: no limit. 'hactl status' says for how long it
  # has been starting.
  start_timeout: 0s
  # Time between SIGTERM and SIGKILL when the node stops.
  stop_timeout: 10s
  # File for its output; empty: standard error.
  log: ""
  # Size at which the file is put aside; three of them are kept.
  log_bytes: 67108864

# The model servers beside this node, at most one per group. For example:
#
# instances:
#   - group: default
#     kind: grpc               # grpc (InstanceService), http, tcp, or a preset for a server
#                              # that knows nothing of hastate: vllm, sglang, triton, ...
#     target: 127.0.0.1:9001   # host:port; for http a health URL, for most presets a base URL
#     address: 10.0.0.5:9000   # where clients reach it
#     interval: 500ms          # between two probes
#     timeout: 2s              # of one probe; 5s for presets
#     fail_after: 3            # probes that must fail in a row
#     promote: [/usr/local/bin/promote]   # not for grpc
#     demote: [/usr/local/bin/demote]     # needed for http and tcp, and for presets of servers
#                              # that cannot be told to end their work: it ends the
#                              # server's work and leaves it a healthy standby, for example
#                              # "systemctl stop S && systemctl start --no-block S"
#     fence: auto              # how a former primary is stopped from serving. gate: close the gate
#                              # and keep the server running; all clients must use a gate. kill: abort
#                              # its work, run the demote hook, or kill it. auto: gate for an inference
#                              # preset without hooks on loopback behind this node's gate, else kill
#     # The next three are for presets and http. If target begins with https:// the gate speaks TLS
#     # with address, too.
#     ca: ""                   # who has signed the server's certificate, or that one itself, PEM;
#                              # empty: the system's. It is read at the start only
#     server_name: ""          # whom the certificate is for; empty: the host of target
#     api_key_file: ""         # file with the key that the server asks for (Authorization: Bearer);
#                              # it is read again when it changes. Clients send their own.
#     version: ""              # NAME:VERSION, as registered, that the server is started with (not for
#                              # grpc). Only ollama, triton and grpc show which one they have; others are
#                              # no candidates without this when their group wants a certain one.
#     # What follows is for presets.
#     model: ""                # that canaries ask for; empty: the first that the server shows
#     metrics: ""              # URL of the engine's counters, if not where the preset says
#     # For how long the engine may make no step until it has failed. A full queue that moves is
#     # no reason, nor is a slow health URL.
#     stall:
#       decode: 30s            # while its requests are being answered
#       prefill: 2m            # while it may be reading a prompt, and does not show that it reads on
#       idle: 10s              # for a canary, with nothing else to do (30s with blind)
#     canary:
#       interval: 10s          # without a sign of life, while idle; negative: never
#       failures: 3            # that many in a row, and for failures * idle at least
#       blind: false           # also if the server does not show whether it has work; then idle
#                              # has to be longer than any request may wait
#     tags: {no_failover: false, priority: 0, zone: ""}
instances: []
