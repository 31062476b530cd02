// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"fmt"
	"strconv"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/engine/tracker"
)

var healthSettings = []Setting{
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
		Details: "They must span at least this many times --instance-stall-idle. With a gate, errors are " +
			"3s apart unless that is set.",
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
}

var serverSettings = []Setting{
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
		Key:  "instances[].variant",
		Flag: "instance-variant",
		Help: "A `NAME`, such as q4, for a server whose files differ on purpose from those of the model's other servers.",
		Details: "It then shares requests with them. Servers with the same variant, or with none, " +
			"must still have the same files.",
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
}

var processSettings = []Setting{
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
		Help: "Number of exits within --child-window that is a crash loop. The wait for a restart doubles " +
			"up to 30s, or lasts until hanode gets SIGUSR1.",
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
		Key:     "child.confine",
		Flag:    "child-confine",
		Implied: "true with --child-hide, and in a sandbox like that of the packaged units",
		Help: "Keep the server from this node's keys and data, and from other processes. It then cannot " +
			"mount anything or use sudo. A container is left to its runtime.",
	},
	{
		Key:  "child.hide",
		Flag: "child-hide",
		Help: "Further files and directories that a confined server cannot open, comma-separated.",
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
}
