// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"fmt"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/node"
)

// NodeSettings are the settings of "hanode run". Their values are in Options.
var NodeSettings = Table{
	{Title: "Essential", Settings: essentialSettings},
	{Title: "TLS and access", Settings: accessSettings},
	{Title: "Cluster", Settings: clusterSettings},
	{Title: "Requests in a failover, and balancing", Settings: failoverSettings},
	{Title: "Client limits", Settings: clientLimitSettings},
	{Title: "Gate limits", Settings: gateLimitSettings},
	{Title: "Logs and monitoring", Settings: monitoringSettings},
	{Title: "Gate routing and stored responses", Settings: routingSettings},
	{Title: "Health checks", Settings: healthSettings},
	{Title: "Model server", Settings: serverSettings},
	{Title: "Model server process", Settings: processSettings},
	{Title: "Backup and restore", Settings: backupSettings},
	{Title: "Storage and tuning", Settings: storageSettings},
}

var essentialSettings = []Setting{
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
}

var clusterSettings = []Setting{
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
}

var monitoringSettings = []Setting{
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
}

var storageSettings = []Setting{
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
}
