# Sample configuration of hanode: every key with its default. Unknown keys are refused.
# Precedence: defaults < this file < environment (HANODE_NODE_ID, ...) < flags (--node-id, ...).
# Durations are written as 500ms, 30s, 2h or 7d; sizes as 65536, 64MiB or 512MB.
# Validate a file with: hanode config check -c FILE

# Unique name of this node; it cannot change for a data directory. Required.
node_id: ""
# Data directory; it must not be shared with another node. Required.
data_dir: ""

# gRPC listen address, for the API and traffic between nodes.
listen: 127.0.0.1:7001
# gRPC address that other nodes and clients dial; not 0.0.0.0 or [::]. Empty: listen.
advertise: ""
# HTTP listen address; empty disables it. /livez: liveness; restart the process if it fails.
# /readyz: the node knows a leader and has caught up; do not restart on failure.
# /primary, /standby: the role of the local model server. /metrics: Prometheus metrics.
http_listen: 127.0.0.1:7101
# Serve profiles at /debug/pprof/ on the HTTP port, without authentication.
pprof: false
# Listen address of the HTTP/JSON API, which has the TLS and roles of gRPC; empty disables it.
api_listen: ""

# The gate is a proxy for the clients of the model servers. The gate of any node sends requests
# to the primary, and holds them while there is none.
gate:
  # Listen address; empty disables the gate.
  listen: ""
  # Address that other gates dial; not 0.0.0.0 or [::]. Empty: listen, with the host of the
  # node's advertise if listen is every interface.
  advertise: ""
  # Certificate and key presented to clients, reloaded when they change. Empty: plaintext,
  # which needs allow_plaintext on addresses other than loopback.
  tls:
    cert: ""
    key: ""
  # Group for requests that name none and match no route. Empty: the group of this node's only
  # instance, otherwise "default".
  group: ""
  # Log each request.
  access_log: false
  # How long requests through the gate may run after SIGINT or SIGTERM. Keep it
  # 30s below the time after which systemd or the container runtime kills the node.
  stop_timeout: 2m30s
  # How running inference requests survive a failover: auto (retry or continue), always (also buffer
  # output that cannot be continued, such as tool calls), off, same (only replay) or any (trust
  # unverified servers). Empty: auto for model server presets, otherwise off. A route may set its own.
  resume: ""
  # Whether always also buffers plain text that the server could not continue. Such a response then
  # survives a failover, but arrives in one piece. null: false in a fleet, otherwise true.
  buffer_text: null
  # balance, warm, fallback and client are for the default route: requests that match no route. Routes do
  # not inherit them.
  #
  # Serve stateless inference on all ready servers: spread (each conversation stays on one) or spill
  # (fill them by priority). This gives up "one server at a time" for the route. Empty: off.
  balance: ""
  # Store the prompts and outputs of /v1/responses in the cluster, for previous_response_id. Each
  # route has its own store_responses.
  store_responses: false
  # For all routes: how long a chain of responses is kept after its last change (30d), and how much
  # one named API key may store (1GiB). 0 selects the default.
  responses_ttl: 0s
  responses_quota: 0
  # Send the long prompts that the primary has served to its likely successor, to keep that
  # standby's prefix cache warm.
  warm: false
  # Limits of warming on all routes. 0 selects the default.
  warming:
    # Smallest request worth sending (2KiB).
    min_bytes: 0
    # Size (32MiB) and number (256) of waiting prompts.
    queue_bytes: 0
    queue: 0
    # Warming requests at once (1).
    concurrency: 0
  # Who serves stateless inference while the primary cannot, in order: standby, local (this node's
  # server, without a quorum) and a URL. This gives up "one server at a time" for the route.
  fallback: []
  # File with the API key for the URL, and the model name to request there (empty: the client's).
  fallback_key_file: ""
  fallback_model: ""
  # Limits per client, counted by each gate for itself; 0 or empty: no limit. Setting any key also
  # limits each client to a fair share of the held requests.
  client:
    # What identifies a client: address (the default), api-key or header:NAME.
    key: ""
    # Request rate, such as 100/s or 5/day, and how many may come at once (0: the number in rate).
    rate: ""
    burst: 0
    # Requests in progress.
    concurrent: 0
    # Size of a request body.
    body_bytes: 0
  # Pass only inference requests, on every route. Others, such as the model server's sleep, load
  # and delete endpoints, get 403.
  protect: false
  # More requests that protected routes pass, such as [/metrics, "POST:/app/*/run", "GET:/ui/**"].
  allow_paths: []
  # Requests that protected routes refuse although they are inference, written alike.
  deny_paths: []
  # File with the keys that clients need, one "NAME: KEY" per line, reloaded when it changes. Limits
  # and logs then use the name. Empty: the model server gets the client's credentials.
  api_keys_file: ""
  # Ignore X-HA-Group from clients, so that only the routes select a group.
  ignore_group_header: false
  # CIDR ranges or IP addresses of load balancers whose Forwarded and X-Forwarded-* headers are
  # kept. If any are listed, those headers are dropped from other clients.
  trusted_proxies: []
  # Send the model server its own address as Host instead of the client's. The ollama preset does
  # this by itself.
  rewrite_host: false
  limits:
    # Maximum requests in flight, maximum requests waiting for a primary, and how long each may
    # wait. A switchover first lets in-flight requests finish (the group's drain, 10s).
    # requests: 0 is 16384, or fewer if the process has less than 7 GiB of memory.
    requests: 0
    held: 4096
    # hold_time: 0s is 30s, and up to 10 minutes while the last server restarts. Any other value is
    # also the limit in a restart.
    hold_time: 0s
    # Memory for buffered requests and output, with all copies, and the largest body to buffer.
    # kept_bytes: 0 is a quarter of the memory limit, up to 512MiB.
    kept_bytes: 0
    kept_body: 32MiB
    # Disk space for the uploads that do not fit in memory, and the largest upload to keep there.
    # A larger one is sent only once. The files are in $TMPDIR, /var/tmp or the data directory.
    spool_bytes: 16GiB
    spool_body: 1GiB
    # Maximum size of the request headers, and the timeout for reading them.
    header_bytes: 64KiB
    header_time: 10s
    # Timeout for a client that stops sending its request or reading the response. Pauses of the
    # model server do not count.
    slow: 1m
    # Timeout of idle connections.
    idle: 2m
  # Routes select the group of a request. The first match wins; without one, the group above is
  # used. A client may also name its group in the X-HA-Group header. For example:
  #
  # routes:
  #   - host: chat.example.org   # or "*.example.org"; empty: any
  #     path: /chat              # path prefix; empty: any
  #     model: llama-3*          # the request's model; a final * matches any rest; empty: any
  #     served_model: llama      # replaces a name that the model server does not list
  #     group: chat
  #     strip_path: true         # the model server sees the path without /chat
  #     standbys: false          # true: the requests are read-only, and go to ready standbys in turn
  #     resume: always           # as above; empty: the gate's setting
  #     warm: true               # these are as above, for this route
  #     balance: spread
  #     fallback: [standby, local]
  #     fallback_key_file: ""
  #     fallback_model: ""
  #     client: {key: api-key, rate: 100/s}
  #     protect: true
  routes: []
  # Each group that is listed here has the base URL /m/NAME/, where NAME is the group or a model
  # name of its routes. With protect, so has each group of a route. A group's own requests are
  # written like allow_paths. For example:
  #
  # groups:
  #   chat: {}
  #   churn:
  #     paths: [POST:/jobs, GET:/jobs/*]   # go to the group's primary, and run once
  #     stateless: [/predict]              # balanced, and repeated if their server is lost
  groups: {}

# If there is no cluster yet, bootstrap one when this many nodes have found each other through
# join. Remove it once the cluster exists, so that wiped nodes cannot start a second one.
# 0: never bootstrap.
bootstrap_expect: 0
# gRPC addresses of other nodes: a list, or one comma-separated string.
join: []
# Join as a non-voting replica.
replica: false
# Remove a voter that has been down for this long, at least 1m, if a new voter has joined and
# caught up meanwhile. Set it on every voter. 0: never.
dead_voter_timeout: 0s

# Timeout profile, the same on every node: fast (lease 580ms), lan (1.18s), wan (4s).
profile: lan

# Allow connections without TLS on addresses other than loopback.
allow_plaintext: false
# Mutual TLS: this node's certificate and unencrypted key, and the CA of all nodes and clients.
# Set all three or none. The certificate needs the node ID and the host of its address as subject
# alternative names, and must be valid for both serverAuth and clientAuth. Changed files are
# reloaded without a restart (docs/certificates.md).
tls:
  cert: ""
  key: ""
  ca: ""

# Scheduled backups. The leader takes them, so use the same settings on every voter.
backup:
  # A directory outside data_dir, or s3://BUCKET/PREFIX. Empty: no backups.
  to: ""
  # A duration, hourly, daily, weekly, monthly, or a cron expression in UTC such as "0 3 * * *". Empty: 1h.
  every: ""
  # Number of backups to keep. 0: 24, or no limit with max_age.
  keep: 0
  # Remove backups older than this, except the newest good one. 0: no limit.
  max_age: 0s
  # Timeout of one backup. 0: 30m.
  timeout: 0s
  # age public keys to encrypt backups to.
  recipients: []

# Begin a new cluster from a backup. Use the same settings on every founder. They have no effect on
# a node that has data or joins an existing cluster.
restore:
  # An archive, one backup, a directory or s3://BUCKET/PREFIX. Empty: a new cluster begins empty.
  from: ""
  # Restore if there is a backup in from or backup.to, and otherwise start empty.
  if_exists: false
  # ID of the cluster to restore if the backups of several compete. Its successors are followed.
  cluster: ""
  # IDs of clusters whose backups are not considered, comma-separated.
  ignore: ""
  # File with the age private keys for encrypted backups.
  identity_file: ""

# How s3:// locations are reached. Credentials come from the AWS_* environment variables, the shared
# credentials file, a web identity token, or the container's or instance's role.
s3:
  # URL of the server. Empty: $AWS_ENDPOINT_URL_S3, $AWS_ENDPOINT_URL, or Amazon S3.
  endpoint: ""
  # Empty: $AWS_REGION, $AWS_DEFAULT_REGION, or what the server reports.
  region: ""
  # CA of the server's certificate, PEM. Empty: the system CAs.
  ca_file: ""
  # path, virtual (the bucket is in the host name) or auto. Empty: auto.
  addressing: ""
  # AWS credentials file for backups only. Its default profile replaces all other sources.
  credentials_file: ""

# Compaction of the Raft log.
snapshot:
  # How often to check whether the log needs compaction.
  interval: 30s
  # Number of new entries that triggers a snapshot.
  threshold: 8192
  # Number of entries kept after a snapshot for lagging followers.
  trailing: 16384
  # Log size that triggers immediate compaction to half that size.
  log_bytes: 512MiB

# Raft log storage: segments (preallocated files, one fdatasync per write) or bolt (a bbolt file,
# two per write). Empty: what the data directory has, segments in a new one. To convert a data
# directory, use hanode migrate-log.
log_store: ""

# CPU priority (nice value), -20 (highest) to 19. A node uses little CPU, but its primary can lose
# the lease if the node has to wait for a core. Values below 0 need root or CAP_SYS_NICE; otherwise
# the inherited value is kept (systemd: Nice=-10). The priority applies host-wide if the node is a
# session leader, as services are. Between cgroups with CPU weights only the weights matter, so
# raise that too (systemd: CPUWeight=1000).
nice: -10

log:
  # debug, info, warn or error
  level: info
  # text or json
  format: text

# The model server, if hanode starts it; the same as hanode run -- COMMAND ARGS. There must be
# exactly one instance below, and it needs no demote hook.
child:
  # Command and arguments as a list, such as [vllm, serve, MODEL]. It must stay in the foreground.
  # It may be docker run or podman run if the fence is gate. Other clients of a daemon, such as
  # kubectl, are refused. {name}, {version} and {digest} are replaced with the group's desired model
  # (at first the instance's version), and the server is restarted when that changes.
  command: []
  # Whether to restart it when it exits: always, or never (the node hands over and exits too).
  restart: always
  # This many exits within the window are a crash loop. Restarts then pause for one window, or
  # until hanode gets SIGUSR1. Signal only hanode, because the signal would kill the server:
  # kill -USR1 $(systemctl show -p MainPID --value UNIT)
  crashes: 5
  window: 10m
  # Startup timeout, such as 2h. A server that is not ready by then is killed, which counts as a
  # crash. 0: no limit. 'hactl status' shows how long it has been starting.
  start_timeout: 0s
  # Time between SIGTERM and SIGKILL when the node stops.
  stop_timeout: 10s
  # A command that fails if the server could not start again, such as [nvidia-smi, -i, "0"].
  # Status then says so, and planned restarts are refused. It never stops a working server.
  check: []
  # Log file for its output. Empty: standard error.
  log: ""
  # Size at which the log file is rotated; three old files are kept.
  log_bytes: 64MiB
  # Make it a spare on these GPUs: it runs only while its group needs it, and never beside another
  # spare of this host on one of them. The command must select the GPUs itself.
  spare_gpus: []
  # The further ranks of a server across hosts, which this node starts and stops with its own. Each
  # is {node_id: ID, host: NAME, command: [...]}. Rank N gets HASTATE_RANKN_NAME as the variable NAME.
  workers: []
  # Make it such a worker. It needs tls and no instance, and runs the command that the head sends.
  head:
    # The node of rank 0.
    node_id: ""
    # The server's group, for messages.
    group: ""
    # The variables of this node that the rank gets only if the head sends them.
    variables: []

# The local model servers, at most one per group. For example:
#
# instances:
#   - group: default
#     kind: grpc               # grpc (InstanceService), http, tcp, or a preset for an unmodified
#                              # server: vllm, sglang, llamacpp, ollama, triton, ...
#     target: 127.0.0.1:9001   # host:port; a health URL for http, a base URL for most presets
#     address: 10.0.0.5:9000   # where clients and the gate reach it
#     grpc_address: ""         # where the gate sends gRPC calls; empty: address, or the gRPC port of
#                              # triton, mlserver and torchserve if it is known
#     interval: 500ms          # between health probes
#     timeout: 2s              # of one probe; 5s for presets
#     fail_after: 3            # consecutive failed probes after which it is down
#     # A hook is a list of words, or one string that /bin/sh runs. Not for grpc.
#     promote: [/usr/local/bin/promote]
#     demote: [/usr/local/bin/demote]   # stops the server's work and leaves it a healthy standby:
#                              # "systemctl stop S && systemctl start --no-block S". Needed for http,
#                              # tcp and presets that cannot abort requests, unless hanode starts
#                              # the server or the fence is gate
#     fence: auto              # how a former primary is stopped from serving. gate: close the gate
#                              # and keep the server running; all clients must use a gate. kill: abort
#                              # its work, run the demote hook, or kill it. auto: gate for an inference
#                              # preset without hooks on loopback behind this node's gate, else kill
#     standby: hot             # what the server does while another is the primary. hot: stay loaded.
#                              # sleep: free the accelerator's memory (vllm, sglang). cold: stop;
#                              # needs child.command
#     # The next three are for presets and http. With an https:// target, the gate also uses TLS
#     # to reach address.
#     ca: ""                   # CA of the server's certificate, or that certificate itself, PEM;
#                              # empty: the system CAs
#     server_name: ""          # name to verify in the certificate; empty: the host of target
#     api_key_file: ""         # file with the server's API key (Authorization: Bearer), or with a
#                              # header such as "X-API-Key: KEY"; reloaded when it changes. With
#                              # gate.api_keys_file it replaces clients' keys.
#     capacity: 0              # requests at once, for balanced routes; 0: what the server reports
#     weight: 0                # relative share of conversations with balance: spread; 0: 1
#     version: ""              # registered NAME:VERSION that the server is started with (not for
#                              # grpc). Only ollama, triton and grpc report their model; the others
#                              # need this to be eligible in a group with a desired model.
#     # model and metrics are for presets. With stall or canary, kinds http and tcp are judged like one.
#     model: ""                # model for canary requests; empty: the first that the server lists
#     metrics: ""              # URL of the server's metrics, if not at the preset's default path
#     # How long the engine may make no progress before it is restarted. A full queue that is
#     # moving, or a slow health URL, is not a hang.
#     stall:
#       decode: 5m             # while generating tokens; by default the same as prefill
#       prefill: 5m            # while it may be processing a prompt without reporting progress
#       idle: 10s              # on a canary request while otherwise idle (30s with blind)
#     canary:
#       interval: 10s          # idle time before a canary request; negative: never
#       failures: 3            # consecutive failures, over at least failures * idle
#       blind: false           # send canaries even if the server does not report whether it is busy;
#                              # idle must then exceed the longest time that a request may queue
#       path: ""               # your own canary request to any HTTP server, such as /predict; implies blind
#       body: ""               # what to POST there: JSON, or a URL-encoded form; empty: the request is a GET
#     tags: {no_failover: false, priority: 0, zone: ""}
instances: []
