// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/warm"
)

var failoverSettings = []Setting{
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
}

var clientLimitSettings = []Setting{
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
}

var gateLimitSettings = []Setting{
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
}

var routingSettings = []Setting{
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
}
