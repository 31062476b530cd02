// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"fmt"
	"strconv"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/backup/autobackup"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/engine/tracker"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/warm"
	"github.com/hastate/hastate/node"
)

// NodeSettings are the settings of "hanode run". Their values are in Options.
var NodeSettings = Table{
	{Title: "Essential", Settings: []Setting{
		{
			Key:  "node_id",
			Flag: "node-id",
			Help: "Unique name of this node. It is required, and cannot change for a data directory.",
		},
		{
			Key:  "data_dir",
			Flag: "data-dir",
			Help: "Data directory. It is required, and must not be shared with another node.",
		},
		{
			Key:     "listen",
			Flag:    "listen",
			Default: "127.0.0.1:7001",
			Help:    "gRPC listen address, for the API and traffic between nodes.",
		},
		{
			Key:  "join",
			Flag: "join",
			Help: "gRPC addresses of other nodes, comma-separated.",
		},
		{
			Key:     "bootstrap_expect",
			Flag:    "bootstrap-expect",
			Implied: "never",
			Help: "If there is no cluster yet, bootstrap one when this many nodes have found each other " +
				"through --join.",
			Details: "Remove it once the cluster exists, so that wiped nodes cannot start a second one.",
		},
		{
			Key:  "gate.listen",
			Flag: "gate-listen",
			Help: "Listen address of the gate, the proxy for the clients of the model servers. Empty " +
				"disables it.",
			Details: "The gate of any node sends requests to the primary, and holds them while there is " +
				"none.",
		},
		{
			Key:  "instances[].kind",
			Flag: "instance-kind",
			Help: "How the model server is attached: grpc, http, tcp, or the name of a preset such as " +
				"vllm.",
			Details: "Kind grpc is for a server with InstanceService. A preset is for an unmodified server: " +
				"vllm, sglang, llamacpp, ollama, triton and the others of 'hactl preset list'.",
		},
		{
			Key:  "instances[].target",
			Flag: "instance-target",
			Help: "Where the model server is probed: a base URL for most presets, a health URL for http, " +
				"otherwise host:port.",
			Details: "With an https:// URL, the gate also uses TLS to reach --instance-address.",
		},
	}},
	{Title: "TLS and access", Settings: []Setting{
		{
			Key: "tls",
			Help: "Mutual TLS between nodes and with clients of the API. Set all three keys or none. " +
				"Changed files are reloaded without a restart.",
		},
		{
			Key:  "tls.cert",
			Flag: "tls-cert",
			Help: "TLS certificate of this node, PEM.",
			Details: "It needs the node ID and the host of its address as subject alternative names, and " +
				"must be valid for both serverAuth and clientAuth.",
		},
		{
			Key:  "tls.key",
			Flag: "tls-key",
			Help: "Private key of that certificate, PEM, unencrypted.",
		},
		{
			Key:  "tls.ca",
			Flag: "tls-ca",
			Help: "CA that must have signed the certificates of nodes and clients, PEM.",
		},
		{
			Key:  "gate.tls.cert",
			Flag: "gate-tls-cert",
			Help: "TLS certificate that the gate presents to clients, PEM.",
			Details: "It is reloaded when it changes. Without it the gate serves plaintext, which needs " +
				"--allow-plaintext on addresses other than loopback.",
		},
		{
			Key:  "gate.tls.key",
			Flag: "gate-tls-key",
			Help: "Private key of that certificate, PEM, unencrypted.",
		},
		{
			Key:  "allow_plaintext",
			Flag: "allow-plaintext",
			Help: "Allow connections without TLS on addresses other than loopback.",
		},
		{
			Key:  "gate.api_keys_file",
			Flag: "gate-api-keys-file",
			Help: "File with the keys that clients need, one NAME: KEY per line. It is reloaded when it " +
				"changes. The model server then gets the key of --instance-api-key-file.",
			Details: "Limits and logs use the key's name. Without the file, the model server gets the " +
				"client's credentials.",
		},
		{
			Key:  "gate.open",
			Flag: "gate-open",
			Help: "Allow a gate without --gate-api-keys-file on addresses other than loopback.",
			Details: "Anyone who reaches it can then use the model and the fallback URL, unless the model " +
				"server checks keys itself.",
		},
		{
			Key:     "gate.protect",
			Flag:    "gate-protect",
			Implied: "true for the requests to a model server preset other than rayserve",
			Help: "Pass only inference requests, on every route. Others, such as the model server's " +
				"sleep, load and delete endpoints, get 403.",
		},
		{
			Key:  "gate.allow_paths",
			Flag: "gate-allow-paths",
			Help: "More requests that --gate-protect passes, comma-separated, such as " +
				"/metrics,POST:/app/*/run,GET:/ui/**.",
		},
		{
			Key:  "gate.deny_paths",
			Flag: "gate-deny-paths",
			Help: "Requests that --gate-protect refuses although they are inference, written like " +
				"--gate-allow-paths.",
		},
		{
			Key:  "gate.ignore_group_header",
			Flag: "gate-ignore-group-header",
			Help: "Ignore X-HA-Group from clients, so that only the routes select a group.",
		},
		{
			Key:  "gate.trusted_proxies",
			Flag: "gate-trusted-proxies",
			Help: "CIDR ranges or IP addresses of load balancers whose Forwarded and X-Forwarded-* " +
				"headers are kept, comma-separated. If any are listed, those headers are dropped from " +
				"other clients.",
		},
	}},
	{Title: "Cluster", Settings: []Setting{
		{
			Key:     "advertise",
			Flag:    "advertise",
			Implied: "--listen",
			Help:    "gRPC address that other nodes and clients dial; not 0.0.0.0 or [::].",
		},
		{
			Key:  "api_listen",
			Flag: "api-listen",
			Help: "Listen address of the HTTP/JSON API, which has the TLS and roles of gRPC. Empty " +
				"disables it.",
		},
		{
			Key:     "profile",
			Flag:    "profile",
			Default: election.Lan.Name,
			Help:    "Timeout profile: fast, lan or wan. It must be the same on every node.",
			Details: fmt.Sprintf(
				"The lease lasts %v with fast, %v with lan and %v with wan.",
				election.Fast.Lease, election.Lan.Lease, election.Wan.Lease,
			),
		},
		{
			Key:  "replica",
			Flag: "replica",
			Help: "Join as a non-voting replica.",
		},
		{
			Key:     "dead_voter_timeout",
			Flag:    "dead-voter-timeout",
			Implied: "never",
			Help: "Remove a voter that has been down for this long, at least 1m, if a new voter has " +
				"joined and caught up meanwhile. Set it on every voter.",
		},
	}},
	{Title: "Requests in a failover, and balancing", Settings: []Setting{
		{
			Key:     "gate.resume",
			Flag:    "gate-resume",
			Implied: "always for model server presets and balanced routes, otherwise off",
			Help: "How running inference requests survive a failover: auto (retry or continue), always " +
				"(also continue tool calls, and buffer what cannot be continued), off, same (only " +
				"replay) or any (trust unverified servers).",
			Details: "A route may set its own.",
		},
		{
			Key:  "gate.buffer_text",
			Flag: "gate-buffer-text",
			Help: "Whether --gate-resume always also buffers plain text that the server could not " +
				"continue. Such a response then survives a failover, but arrives in one piece.",
		},
		{
			Key:     "gate.limits.hold_time",
			Flag:    "gate-hold-time",
			Implied: valueText(proxy.DefaultLimits.HoldTime) + ", and up to 10m while the last server restarts",
			Help:    "How long a request may wait for a primary.",
			Details: fmt.Sprintf(
				"A value other than 0 is also the limit in a restart. A switchover first lets in-flight "+
					"requests finish (the group's drain, %v).",
				hastate.DefaultDrainMillis*time.Millisecond,
			),
		},
		{
			Key:  "gate.warm",
			Flag: "gate-warm",
			Help: "Send the long prompts that the primary has served to its likely successor, to keep " +
				"that standby's prefix cache warm. Only for vllm, sglang, llamacpp, ollama and tgi. Default " +
				"route only.",
		},
		{
			Key:  "gate.warming",
			Help: "Limits of warming, on all routes.",
		},
		{
			Key:     "gate.warming.min_bytes",
			Implied: valueText(size(warm.DefaultLimits.MinBytes)),
			Help:    "Smallest request worth sending.",
		},
		{
			Key:     "gate.warming.queue_bytes",
			Implied: valueText(size(warm.DefaultLimits.QueueBytes)),
			Help:    "Total size of the waiting prompts.",
		},
		{
			Key:     "gate.warming.queue",
			Implied: valueText(warm.DefaultLimits.Queue),
			Help:    "Number of waiting prompts.",
		},
		{
			Key:     "gate.warming.concurrency",
			Implied: valueText(warm.DefaultLimits.Concurrency),
			Help:    "Warming requests at once.",
		},
		{
			Key:     "gate.balance",
			Flag:    "gate-balance",
			Implied: "no balancing",
			Help: "Serve stateless inference on all ready servers: spread (each conversation stays on " +
				`one) or spill (fill them by --priority). This gives up "one server at a time". Default ` +
				"route only.",
		},
		{
			Key:     "instances[].capacity",
			Flag:    "instance-capacity",
			Implied: "what the server reports",
			Help:    "Requests that the model server runs at once, for balanced routes.",
		},
		{
			Key:     "instances[].weight",
			Flag:    "instance-weight",
			Implied: "1",
			Help:    "Relative share of conversations that the model server gets with --gate-balance spread.",
		},
		{
			Key:  "gate.fallback",
			Flag: "gate-fallback",
			Help: "Who serves stateless inference while the primary cannot, in order: standby, local " +
				`(this node's server, without a quorum) and a URL. This gives up "one server at a ` +
				`time". Default route only.`,
		},
		{
			Key:  "gate.fallback_key_file",
			Flag: "gate-fallback-key-file",
			Help: "File with the API key for the fallback URL. Clients' own credentials are never sent " +
				"there.",
		},
		{
			Key:     "gate.fallback_model",
			Flag:    "gate-fallback-model",
			Implied: "the client's",
			Help:    "Model name to request from the fallback URL.",
		},
	}},
	{Title: "Client limits", Settings: []Setting{
		{
			Key:     "gate.client.key",
			Flag:    "gate-client-key",
			Implied: "api-key with --gate-api-keys-file, otherwise address",
			Help: "What identifies a client for limits: address, api-key or header:NAME. Each gate counts " +
				"for itself. Setting this or any client limit also limits each client to a fair share " +
				"of the held requests. Default route only.",
		},
		{
			Key:     "gate.client.rate",
			Flag:    "gate-client-rate",
			Implied: "no limit",
			Help:    "Request rate per client, such as 100/s or 5/day.",
		},
		{
			Key:     "gate.client.burst",
			Flag:    "gate-client-burst",
			Implied: "the number in --gate-client-rate",
			Help:    "Requests that a client may send at once.",
		},
		{
			Key:     "gate.client.concurrent",
			Flag:    "gate-client-concurrent",
			Implied: "no limit",
			Help:    "Requests in progress per client.",
		},
		{
			Key:     "gate.client.body_bytes",
			Flag:    "gate-client-body-bytes",
			Implied: "no limit",
			Help:    "Maximum `size` of a request body, such as 1MiB.",
		},
	}},
	{Title: "Gate limits", Settings: []Setting{
		{
			Key:     "gate.limits.requests",
			Implied: valueText(proxy.DefaultLimits.Requests) + ", or fewer with less than 7 GiB of memory",
			Help:    "Maximum number of requests in flight.",
		},
		{
			Key:     "gate.limits.held",
			Default: proxy.DefaultLimits.Held,
			Help:    "Maximum number of requests that wait for a primary.",
		},
		{
			Key:     "gate.limits.kept_bytes",
			Implied: "a quarter of the memory limit, up to " + valueText(size(proxy.DefaultLimits.KeptBytes)),
			Help:    "Memory for buffered requests and output, with all copies.",
		},
		{
			Key:     "gate.limits.kept_body",
			Default: size(proxy.DefaultLimits.KeptBody),
			Help:    "Largest body to buffer in memory.",
		},
		{
			Key:     "gate.limits.spool_bytes",
			Default: size(proxy.DefaultLimits.SpoolBytes),
			Help: "Disk space for the uploads that do not fit in memory. The files are in $TMPDIR, " +
				"/var/tmp or the data directory.",
		},
		{
			Key:     "gate.limits.spool_body",
			Default: size(proxy.DefaultLimits.SpoolBody),
			Help:    "Largest upload to keep on disk. A larger one is sent only once.",
		},
		{
			Key:     "gate.limits.header_bytes",
			Default: size(proxy.DefaultLimits.HeaderBytes),
			Help:    "Maximum size of the request headers.",
		},
		{
			Key:     "gate.limits.header_time",
			Default: proxy.DefaultLimits.HeaderTime,
			Help:    "Timeout for reading the request headers.",
		},
		{
			Key:     "gate.limits.slow",
			Default: proxy.DefaultLimits.Slow,
			Help: "Timeout for a client that stops sending its request or reading the response. Pauses of " +
				"the model server do not count.",
		},
		{
			Key:     "gate.limits.idle",
			Default: proxy.DefaultLimits.Idle,
			Help:    "Timeout of idle connections.",
		},
	}},
	{Title: "Logs and monitoring", Settings: []Setting{
		{
			Key:     "http_listen",
			Flag:    "http-listen",
			Default: "127.0.0.1:7101",
			Help:    "HTTP listen address for probes and metrics. Empty disables it.",
			Details: "Restart the process if /livez fails. /readyz says that the node knows a leader and has " +
				"caught up; do not restart on its failure. /primary and /standby give the role of the " +
				"local model server, and /metrics is for Prometheus.",
		},
		{
			Key:     "log.level",
			Flag:    "log-level",
			Default: "info",
			Help:    "Log level: debug, info, warn or error.",
		},
		{
			Key:     "log.format",
			Flag:    "log-format",
			Default: "text",
			Help:    "Log format: text or json.",
		},
		{
			Key:  "gate.access_log",
			Flag: "gate-access-log",
			Help: "Log each request through the gate.",
		},
		{
			Key:  "pprof",
			Flag: "pprof",
			Help: "Serve profiles at /debug/pprof/ on the HTTP port, without authentication.",
		},
	}},
	{Title: "Gate routing and stored responses", Settings: []Setting{
		{
			Key:     "gate.advertise",
			Flag:    "gate-advertise",
			Implied: "--gate-listen, with the host of --advertise in place of a wildcard",
			Help:    "Gate address that other gates dial; not 0.0.0.0 or [::].",
		},
		{
			Key:     "gate.group",
			Flag:    "gate-group",
			Implied: `the group of this node's only instance, otherwise "default"`,
			Help:    "Group for requests that name none and match no route.",
		},
		{
			Key: "gate.routes",
			Help: "Routes select the group of a request, and the first match wins. A client may also name " +
				"its group in the X-HA-Group header. A request that matches none takes the default " +
				"route, to --gate-group. Routes do not inherit the settings that are for the default " +
				"route only.",
			Example: `
routes:
  - host: chat.example.org   # or "*.example.org"; empty: any
    path: /chat              # path prefix; empty: any
    model: llama-3*          # the request's model; a final * matches any rest; empty: any
    served_model: llama      # replaces a name that the model server does not list
    group: chat
    strip_path: true         # the model server sees the path without /chat
    standbys: false          # true: the requests are read-only, and go to ready standbys in turn
    resume: always           # empty: the gate's setting
    warm: true               # the rest are like the gate's keys, for this route
    store_responses: false
    balance: spread
    fallback: [standby, local]
    fallback_key_file: ""
    fallback_model: ""
    client: {key: api-key, rate: 100/s, burst: 0, concurrent: 0, body_bytes: 0}
    protect: true`,
		},
		{
			Key: "gate.groups",
			Help: "Each group that is listed here has the base URL /m/NAME/, where NAME is the group or a " +
				"model name of its routes. With --gate-protect, so has each group of a route. A " +
				"group's own requests are written like --gate-allow-paths.",
			Example: `
groups:
  chat: {}
  churn:
    paths: [POST:/jobs, GET:/jobs/*]   # go to the group's primary, and run once
    stateless: [/predict]              # balanced, and repeated if their server is lost`,
		},
		{
			Key:     "gate.rewrite_host",
			Flag:    "gate-rewrite-host",
			Implied: "true if --instance-address is not loopback",
			Help: "Send the model server its own address as Host instead of the client's. The ollama " +
				"preset does this by itself.",
		},
		{
			Key:     "gate.stop_timeout",
			Flag:    "gate-stop-timeout",
			Default: 150 * time.Second,
			Help:    "How long requests through the gate may run after SIGINT or SIGTERM.",
			Details: "Keep it 30s below the time after which systemd or the container runtime kills the " +
				"node.",
		},
		{
			Key:  "gate.store_responses",
			Flag: "gate-store-responses",
			Help: "Store the prompts and outputs of /v1/responses in the cluster, so that " +
				"previous_response_id works on any server and after a failover. Default route only.",
		},
		{
			Key:     "gate.responses_ttl",
			Flag:    "gate-responses-ttl",
			Implied: "30d",
			Help:    "How long a chain of stored responses is kept after its last change, on all routes.",
		},
		{
			Key:     "gate.responses_quota",
			Flag:    "gate-responses-quota",
			Implied: "1GiB",
			Help: "Maximum `size` of the stored responses of one named API key, or of all clients without " +
				"--gate-api-keys-file, on all routes.",
		},
	}},
	{Title: "Health checks", Settings: []Setting{
		{
			Key:     "instances[].interval",
			Flag:    "instance-interval",
			Implied: valueText(adapter.DefaultInterval),
			Help:    "Interval between health probes.",
		},
		{
			Key:     "instances[].timeout",
			Flag:    "instance-timeout",
			Implied: fmt.Sprintf("%v, or %v for presets", adapter.DefaultTimeout, adapter.DefaultPresetTimeout),
			Help:    "Timeout of one health probe.",
		},
		{
			Key:     "instances[].fail_after",
			Flag:    "instance-fail-after",
			Implied: valueText(adapter.DefaultFailAfter),
			Help:    "Consecutive failed probes after which the model server is down.",
		},
		{
			Key:     "instances[].metrics",
			Flag:    "instance-metrics",
			Implied: "the preset's path",
			Help:    "URL of the model server's metrics. For presets.",
		},
		{
			Key: "instances[].stall",
			Help: "How long the engine may make no progress before it is restarted. A full queue that is " +
				"moving, or a slow health URL, is not a hang. With any key of stall or canary, kinds " +
				"http and tcp are judged like a preset.",
		},
		{
			Key:     "instances[].stall.decode",
			Flag:    "instance-stall-decode",
			Implied: "--instance-stall-prefill",
			Help:    "How long the engine may make no progress while it generates tokens. Not for grpc.",
		},
		{
			Key:     "instances[].stall.prefill",
			Flag:    "instance-stall-prefill",
			Implied: valueText(tracker.Defaults.Prefill),
			Help: "How long the engine may make no progress while it may be processing a prompt. It must " +
				"exceed the longest prefill, unless the server reports prefill progress, as vllm, " +
				"sglang and llamacpp do. Not for grpc.",
		},
		{
			Key:     "instances[].stall.idle",
			Flag:    "instance-stall-idle",
			Implied: fmt.Sprintf("%v, or %v with --instance-canary-blind", tracker.Defaults.Idle, tracker.BlindIdle),
			Help: "How long the engine may make no progress on a canary request while otherwise idle. Not " +
				"for grpc.",
		},
		{
			Key:     "instances[].canary.interval",
			Flag:    "instance-canary-interval",
			Implied: valueText(tracker.Defaults.CanaryEvery),
			Help: "Idle time after which the engine gets a canary request. A negative value means never. " +
				"Not for grpc.",
		},
		{
			Key:     "instances[].canary.failures",
			Flag:    "instance-canary-failures",
			Implied: valueText(tracker.Defaults.Canaries),
			Help: "Consecutive failed canary requests after which the model server has failed. Not for " +
				"grpc.",
			Details: "They must span at least this many times --instance-stall-idle.",
		},
		{
			Key:     "instances[].canary.blind",
			Flag:    "instance-canary-blind",
			Implied: "with a gate, true for ollama, openai and oip, and for http and tcp with the fence gate",
			Help: "Send canary requests even if the server does not report whether it is busy. Not for " +
				"grpc.",
			Details: "Then --instance-stall-idle must exceed the longest time that a request may queue.",
		},
		{
			Key:     "instances[].canary.path",
			Flag:    "instance-canary-path",
			Implied: "the preset's request",
			Help: "The `path` of a canary request of your own to any HTTP server, such as /predict. It " +
				"implies --instance-canary-blind.",
		},
		{
			Key:  "instances[].canary.body",
			Flag: "instance-canary-body",
			Help: "Body to POST to --instance-canary-path: JSON, or a URL-encoded form. Without one, the " +
				"request is a GET.",
		},
	}},
	{Title: "Model server", Settings: []Setting{
		{
			Key: "instances",
			Help: "The local model servers, at most one per group. Flags and variables can describe only " +
				"a single one.",
		},
		{
			Key:     "instances[].group",
			Flag:    "group",
			Implied: strconv.Quote(hastate.DefaultGroup),
			Help:    "Group of the instance.",
		},
		{
			Key:     "instances[].address",
			Flag:    "instance-address",
			Implied: "with a gate, the host and port of --instance-target, except for grpc",
			Help:    "The host:port where clients and the gate reach the model server.",
		},
		{
			Key:     "instances[].grpc_address",
			Flag:    "instance-grpc-address",
			Implied: "--instance-address",
			Help: "The host:port where the gate sends gRPC calls. For triton, mlserver and torchserve, " +
				"the node finds the gRPC port in the server's command, or takes the usual one if the " +
				"HTTP port is the usual one.",
		},
		{
			Key:  "instances[].api_key_file",
			Flag: "instance-api-key-file",
			Help: "File with the model server's API key. It is reloaded when it changes. For presets and " +
				"http.",
			Details: `The key is sent as "Authorization: Bearer", unless the file has a header such as ` +
				`"X-API-Key: KEY". With --gate-api-keys-file, it replaces clients' keys.`,
		},
		{
			Key:     "instances[].ca",
			Flag:    "instance-ca",
			Implied: "the system CAs",
			Help: "CA of the model server's certificate, or that certificate itself, PEM. For presets and " +
				"http.",
		},
		{
			Key:     "instances[].server_name",
			Flag:    "instance-server-name",
			Implied: "the host of --instance-target",
			Help:    "Name to verify in the model server's certificate. For presets and http.",
		},
		{
			Key:  "instances[].promote",
			Flag: "instance-promote",
			Help: "Promote hook: a command. A flag takes comma-separated words or a JSON array. Not for " +
				"grpc.",
			Details: "In the file, it is a list of words, or one string that /bin/sh runs.",
		},
		{
			Key:  "instances[].demote",
			Flag: "instance-demote",
			Help: "Demote hook: an idempotent command that stops the server's work and leaves it a " +
				"healthy standby. A flag takes comma-separated words or a JSON array. Kinds http and " +
				"tcp, and presets that cannot abort requests, need one, unless hanode starts the server " +
				"or the fence is gate. Not for grpc.",
			Details: "In the file, it is a list of words, or one string that /bin/sh runs. An example is " +
				`"systemctl stop S && systemctl start --no-block S".`,
		},
		{
			Key:     "instances[].fence",
			Flag:    "instance-fence",
			Implied: "auto",
			Help: "How a former primary is stopped from serving: gate (close the gate, and keep the " +
				"server running), kill (abort its work, run the demote hook, or kill it), or auto (gate " +
				"for an inference preset without hooks on loopback behind this node's gate, otherwise " +
				"kill).",
			Details: "With gate, all clients must use a gate.",
		},
		{
			Key:     "instances[].standby",
			Flag:    "instance-standby",
			Implied: "hot, or cold for a spare",
			Help: "What the model server does while another is the primary: hot (stay loaded), sleep " +
				"(free the accelerator's memory; vllm and sglang), or cold (stop; hanode must have the " +
				"server's command).",
		},
		{
			Key:     "instances[].model",
			Flag:    "instance-model",
			Implied: "the first that the server lists",
			Help: "Model for canary requests, which is also loaded into a server that has none in memory. " +
				"For presets.",
		},
		{
			Key:  "instances[].version",
			Flag: "instance-version",
			Help: "Registered model that the server is started with, as `NAME:VERSION`, if it does not " +
				"report its digest.",
			Details: "Only ollama, triton and grpc report their model. The others need this to be eligible " +
				"in a group with a desired model.",
		},
		{
			Key:  "instances[].tags.priority",
			Flag: "priority",
			Help: "Failover priority of the instance. A higher one is preferred.",
		},
		{
			Key:  "instances[].tags.zone",
			Flag: "zone",
			Help: "Zone of the instance.",
		},
		{
			Key:  "instances[].tags.no_failover",
			Flag: "no-failover",
			Help: "Never promote the instance automatically.",
		},
	}},
	{Title: "Model server process", Settings: []Setting{
		{
			Key: "child.command",
			Help: "The command of the model server that hanode starts, as a list such as [vllm, serve, " +
				"MODEL]. It is the same as 'hanode run -- COMMAND ARGS'. There must be exactly one " +
				"instance, and it needs no demote hook. The command must stay in the foreground. It may " +
				"be docker run or podman run if the fence is gate. Other clients of a daemon, such as " +
				"kubectl, are refused. {name}, {version} and {digest} are replaced with the group's " +
				"desired model (at first --instance-version), and the server is restarted when that " +
				"changes.",
		},
		{
			Key:     "child.restart",
			Flag:    "child-restart",
			Default: RestartAlways,
			Help: "Whether to restart the server when it exits: always, or never (the node hands over and " +
				"exits with its exit code).",
		},
		{
			Key:     "child.crashes",
			Flag:    "child-crashes",
			Default: child.DefaultCrashes,
			Help: "Number of exits within --child-window that is a crash loop. Restarts then pause for " +
				"one window, or until hanode gets SIGUSR1.",
			Details: "Signal only hanode, because the signal would kill the server: kill -USR1 $(systemctl " +
				"show -p MainPID --value UNIT)",
		},
		{
			Key:     "child.window",
			Flag:    "child-window",
			Default: child.DefaultWindow,
			Help:    "Time window for --child-crashes.",
		},
		{
			Key:     "child.start_timeout",
			Flag:    "child-start-timeout",
			Implied: "no limit",
			Help: "Startup timeout, such as 2h. A server that is not ready by then is killed, which " +
				"counts as a crash.",
			Details: "'hactl status' shows how long it has been starting.",
		},
		{
			Key:     "child.stop_timeout",
			Flag:    "child-stop-timeout",
			Default: child.DefaultStopTimeout,
			Help:    "Time between SIGTERM and SIGKILL when the node stops.",
		},
		{
			Key:  "child.check",
			Flag: "child-check",
			Help: "Command that fails if the server could not start again. Status then says so, and " +
				"planned restarts are refused. A flag takes comma-separated words or a JSON array.",
			Details: `It never stops a working server. An example is [nvidia-smi, -i, "0"].`,
		},
		{
			Key:     "child.log",
			Flag:    "child-log",
			Implied: "standard error, prefixed with the program's name",
			Help:    "Log file for the server's output, rotated to FILE.1 through FILE.3.",
		},
		{
			Key:     "child.log_bytes",
			Flag:    "child-log-bytes",
			Default: size(64 << 20),
			Help:    "The `size` at which --child-log is rotated.",
		},
		{
			Key:  "child.spare_gpus",
			Flag: "child-spare-gpus",
			Help: "Make the server a spare on these GPUs, comma-separated. It runs only while its group " +
				"needs it, and never beside another spare of this host on one of them. Its command must " +
				"select the GPUs itself.",
		},
		{
			Key: "child.workers",
			Help: "The further ranks of a server across hosts, which this node starts and stops with its " +
				"own. Rank N gets HASTATE_RANKN_NAME as the variable NAME.",
			Example: `
workers:
  - node_id: gpu2-chat
    host: gpu2
    command: [/usr/local/bin/serve, --rank, "1"]`,
		},
		{
			Key: "child.head",
			Help: "Makes the node a worker of a server across hosts. It needs tls and no instance, and " +
				"runs the command that the head sends.",
		},
		{
			Key:  "child.head.node_id",
			Help: "The node of rank 0.",
		},
		{
			Key:  "child.head.group",
			Help: "The server's group, for messages.",
		},
		{
			Key:  "child.head.variables",
			Help: "The variables of this node that the rank gets only if the head sends them.",
		},
	}},
	{Title: "Backup and restore", Settings: []Setting{
		{
			Key:     "backup.to",
			Flag:    "backup-to",
			Implied: "no backups",
			Help: "Take scheduled backups to a directory outside --data-dir, or to s3://BUCKET/PREFIX. " +
				"The leader takes them, so use the same backup settings on every voter.",
		},
		{
			Key:     "backup.every",
			Flag:    "backup-every",
			Implied: autobackup.DefaultEvery,
			Help: "Backup schedule: a duration, hourly, daily, weekly, monthly, or a cron expression in " +
				`UTC such as "0 3 * * *".`,
		},
		{
			Key:     "backup.keep",
			Flag:    "backup-keep",
			Implied: valueText(autobackup.DefaultKeep) + ", or no limit with --backup-max-age",
			Help:    "Number of backups to keep.",
		},
		{
			Key:     "backup.max_age",
			Flag:    "backup-max-age",
			Implied: "no limit",
			Help:    "Remove backups older than this, except the newest good one.",
		},
		{
			Key:     "backup.timeout",
			Flag:    "backup-timeout",
			Implied: valueText(autobackup.DefaultTimeout),
			Help:    "Timeout of one backup.",
		},
		{
			Key:  "backup.recipients",
			Flag: "backup-recipients",
			Help: "The age public keys to encrypt backups to, comma-separated. Backups to S3 or to a " +
				"network file system need them.",
		},
		{
			Key:  "backup.unencrypted",
			Flag: "backup-unencrypted",
			Help: "Allow backups that leave this host without --backup-recipients.",
		},
		{
			Key:  "restore.from",
			Flag: "restore-from",
			Help: "Begin a new cluster from an archive or a named backup, or from the newest good backup " +
				"in a directory or s3://BUCKET/PREFIX. Use the same restore settings on every founder. " +
				"They have no effect on a node that has data or joins a cluster.",
		},
		{
			Key:  "restore.if_exists",
			Flag: "restore-if-exists",
			Help: "Restore if there is a backup in --restore-from or --backup-to, and otherwise start " +
				"empty.",
		},
		{
			Key:  "restore.cluster",
			Flag: "restore-cluster",
			Help: "ID of the cluster to restore if the backups of several compete. Clusters that were " +
				"restored from it since then are followed.",
		},
		{
			Key:  "restore.ignore",
			Flag: "restore-ignore",
			Help: "IDs of clusters whose backups a restore does not consider, comma-separated.",
		},
		{
			Key:  "restore.identity_file",
			Flag: "backup-identity-file",
			Help: "File with the age private keys that --restore-from decrypts backups with.",
		},
		{
			Key: "s3",
			Help: "How s3:// locations are reached. Credentials come from the AWS_* environment " +
				"variables, the shared credentials file, a web identity token, or the container's or " +
				"instance's role.",
		},
		{
			Key:     "s3.endpoint",
			Flag:    "s3-endpoint",
			Implied: "$AWS_ENDPOINT_URL_S3, $AWS_ENDPOINT_URL, or Amazon S3",
			Help:    "URL of the S3 server.",
		},
		{
			Key:     "s3.region",
			Flag:    "s3-region",
			Implied: "$AWS_REGION, $AWS_DEFAULT_REGION, or what the server reports",
			Help:    "Region of the S3 bucket.",
		},
		{
			Key:     "s3.ca_file",
			Flag:    "s3-ca-file",
			Implied: "the system CAs",
			Help:    "CA of the S3 server's certificate, PEM.",
		},
		{
			Key:     "s3.addressing",
			Flag:    "s3-addressing",
			Implied: "auto",
			Help:    "S3 addressing style: path, virtual (the bucket is in the host name) or auto.",
		},
		{
			Key:  "s3.credentials_file",
			Flag: "s3-credentials-file",
			Help: "AWS credentials file for backups only. Its default profile replaces all other sources " +
				"of credentials.",
		},
	}},
	{Title: "Storage and tuning", Settings: []Setting{
		{
			Key:     "log_store",
			Flag:    "log-store",
			Implied: "what the data directory has, " + string(node.DefaultLogStore) + " in a new one",
			Help:    "Raft log storage: segments or bolt.",
			Details: "The first has preallocated files, and one fdatasync per write. The second is a bbolt " +
				"file, with two per write. To convert a data directory, use 'hanode migrate-log'.",
		},
		{
			Key:     "snapshot.interval",
			Flag:    "snapshot-interval",
			Default: node.DefaultSnapshotPolicy.Interval,
			Help:    "How often to check whether the Raft log needs compaction.",
		},
		{
			Key:     "snapshot.threshold",
			Flag:    "snapshot-threshold",
			Default: node.DefaultSnapshotPolicy.Threshold,
			Help:    "Number of new log entries that triggers a snapshot.",
		},
		{
			Key:     "snapshot.trailing",
			Flag:    "snapshot-trailing",
			Default: node.DefaultSnapshotPolicy.Trailing,
			Help:    "Number of log entries kept after a snapshot for lagging followers.",
		},
		{
			Key:     "snapshot.log_bytes",
			Flag:    "snapshot-log-bytes",
			Default: size(node.DefaultSnapshotPolicy.LogBytes),
			Help:    "Raft log `size` that triggers immediate compaction to half that size. Low disk space lowers it.",
		},
		{
			Key:     "nice",
			Flag:    "nice",
			Default: -10,
			Help: "CPU priority (nice value), -20 (highest) to 19. The inherited value is kept if it is " +
				"lower or cannot be changed.",
			Details: "A node uses little CPU, but its primary can lose the lease if the node has to wait for " +
				"a core. Values below 0 need root or CAP_SYS_NICE (systemd: Nice=-10). The priority " +
				"applies host-wide if the node is a session leader, as services are. Between cgroups " +
				"with CPU weights only the weights matter, so raise that too (systemd: CPUWeight=1000).",
		},
	}},
}
