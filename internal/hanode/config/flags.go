// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"fmt"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/engine/tracker"
	"github.com/hastate/hastate/node"
)

// BindFlags defines the flags over o. The instance flags describe the one
// instance beside the node; several need the file.
func BindFlags(fs *pflag.FlagSet, o *Options, in *Instance) {
	fs.StringVar(&o.NodeID, "node-id", o.NodeID, "unique name of this node; cannot change for a data directory")
	fs.StringVar(&o.DataDir, "data-dir", o.DataDir, "data directory (must not be shared)")
	fs.StringVar(&o.Listen, "listen", o.Listen, "gRPC listen address, for the API and traffic between nodes")
	fs.StringVar(&o.Advertise, "advertise", o.Advertise,
		"gRPC address that other nodes and clients dial; not 0.0.0.0 (default: --listen)")
	fs.StringVar(&o.HTTPListen, "http-listen", o.HTTPListen,
		"HTTP listen address for probes and metrics; empty disables it")
	fs.StringVar(&o.APIListen, "api-listen", o.APIListen,
		"listen address of the HTTP/JSON API, which has the TLS and roles of gRPC; empty disables it")
	fs.BoolVar(&o.PProf, "pprof", o.PProf, "serve profiles at /debug/pprof/ on the HTTP port, without authentication")
	bindGateFlags(fs, &o.Gate)
	fs.IntVar(&o.BootstrapExpect, "bootstrap-expect", o.BootstrapExpect,
		"if there is no cluster yet, bootstrap one when this many nodes have found each other through --join")
	fs.Var(input.ListValue(&o.Join), "join", "gRPC addresses of other nodes, comma-separated")
	bindRestoreFlags(fs, &o.Restore)
	fs.BoolVar(&o.Replica, "replica", o.Replica, "join as a non-voting replica")
	fs.DurationVar(&o.DeadVoterTimeout, "dead-voter-timeout", o.DeadVoterTimeout,
		"remove a voter that has been down for this long, at least 1m, "+
			"if a new voter has joined and caught up meanwhile; set it on every voter (0: never)")
	fs.StringVar(&o.Profile, "profile", o.Profile, "timeout profile: fast, lan or wan; must be the same on every node")
	fs.BoolVar(&o.AllowPlaintext, "allow-plaintext", o.AllowPlaintext,
		"allow connections without TLS on addresses other than loopback")
	fs.StringVar(&o.TLS.Cert, "tls-cert", o.TLS.Cert, "TLS certificate of this node, PEM")
	fs.StringVar(&o.TLS.Key, "tls-key", o.TLS.Key, "private key of that certificate, PEM, unencrypted")
	fs.StringVar(&o.TLS.CA, "tls-ca", o.TLS.CA, "CA that must have signed the certificates of nodes and clients, PEM")
	fs.DurationVar(&o.Snapshot.Interval, "snapshot-interval", o.Snapshot.Interval,
		"how often to check whether the Raft log needs compaction")
	fs.Uint64Var(&o.Snapshot.Threshold, "snapshot-threshold", o.Snapshot.Threshold,
		"number of new log entries that triggers a snapshot")
	fs.Uint64Var(&o.Snapshot.Trailing, "snapshot-trailing", o.Snapshot.Trailing,
		"number of log entries kept after a snapshot for lagging followers")
	fs.Int64Var(&o.Snapshot.LogBytes, "snapshot-log-bytes", o.Snapshot.LogBytes,
		"Raft log `size` that triggers immediate compaction to half that size")
	fs.StringVar(&o.LogStore, "log-store", o.LogStore,
		"Raft log storage: bolt or segments (default: what the data directory has, "+string(node.DefaultLogStore)+
			" in a new one)")
	fs.IntVar(&o.Nice, "nice", o.Nice,
		"CPU priority (nice value), -20 (highest) to 19; "+
			"the inherited value is kept if it is lower or cannot be changed")
	fs.StringVar(&o.Log.Level, "log-level", o.Log.Level, "debug, info, warn or error")
	fs.StringVar(&o.Log.Format, "log-format", o.Log.Format, "text or json")
	bindChildFlags(fs, &o.Child)
	bindBackupFlags(fs, &o.Backup, &o.S3)

	fs.StringVar(&in.Group, "group", in.Group, "group of the instance")
	fs.StringVar(&in.Kind, "instance-kind", in.Kind,
		"how the model server is attached: grpc, http, tcp, or the name of a preset such as vllm")
	fs.StringVar(&in.Target, "instance-target", in.Target,
		"where the model server is probed: a base URL for most presets, a health URL for http, otherwise host:port")
	fs.StringVar(&in.Address, "instance-address", in.Address,
		"host:port where clients and the gate reach the model server (default with a gate: "+
			"the host and port of --instance-target; not for grpc)")
	fs.StringVar(&in.GRPC, "instance-grpc-address", in.GRPC,
		"host:port where the gate sends gRPC calls (default: --instance-address; "+
			"for triton, mlserver and torchserve, the gRPC port in COMMAND, "+
			"or the usual one if the HTTP port is the usual one)")
	fs.DurationVar(&in.Interval, "instance-interval", in.Interval,
		"interval between health probes (0: the kind's default)")
	fs.DurationVar(&in.Timeout, "instance-timeout", in.Timeout, "timeout of one health probe (0: the kind's default)")
	fs.IntVar(&in.FailAfter, "instance-fail-after", in.FailAfter,
		"consecutive failed probes after which the model server is down (0: the kind's default)")
	fs.Var(input.CommandValue(&in.Promote), "instance-promote",
		"promote hook: a command as comma-separated words or a JSON array (not for grpc)")
	fs.Var(input.CommandValue(&in.Demote), "instance-demote",
		"demote hook: an idempotent command that stops the server's work and leaves it a healthy standby, "+
			"as comma-separated words or a JSON array (http and tcp need one, "+
			"unless hanode starts the server or the fence is gate)")
	fs.StringVar(&in.Fence, "instance-fence", in.Fence,
		"how a former primary is stopped from serving: gate (close the gate, keep the server running), "+
			"kill (abort its work, run the demote hook, or kill it), or auto (the default: "+
			"gate for an inference preset without hooks on loopback behind this node's gate, otherwise kill)")
	fs.StringVar(&in.Standby, "instance-standby", in.Standby,
		"what the model server does while another is the primary: hot (the default: "+
			"stay loaded), sleep (free the accelerator's memory; vllm and sglang), or cold (stop; needs COMMAND)")
	fs.StringVar(&in.Version, "instance-version", in.Version,
		"registered model that the server is started with, `NAME:VERSION`, "+
			"if it does not report its digest (not for grpc)")
	fs.StringVar(&in.Model, "instance-model", in.Model,
		"model for canary requests, also loaded into a server that has none in memory (presets; default: "+
			"the first that the server lists)")
	fs.StringVar(&in.Metrics, "instance-metrics", in.Metrics,
		"URL of the model server's metrics (presets; default: the preset's path)")
	fs.StringVar(&in.CA, "instance-ca", in.CA,
		"CA of the model server's certificate, or that certificate itself, PEM (presets and http; default: "+
			"the system CAs)")
	fs.StringVar(&in.Name, "instance-server-name", in.Name,
		"name to verify in the model server's certificate (presets and http; default: the host of --instance-target)")
	fs.StringVar(&in.KeyFile, "instance-api-key-file", in.KeyFile,
		"file with the model server's API key; reloaded when it changes (presets and http)")
	fs.DurationVar(&in.Stall.Decode, "instance-stall-decode", in.Stall.Decode,
		stallUsage("while generating tokens", "the same as --instance-stall-prefill"))
	fs.DurationVar(&in.Stall.Prefill, "instance-stall-prefill", in.Stall.Prefill,
		stallUsage("while it may be processing a prompt", tracker.Defaults.Prefill.String())+
			"; must exceed the longest prefill, unless the server reports prefill progress, as vllm, "+
			"sglang and llamacpp do")
	fs.DurationVar(&in.Stall.Idle, "instance-stall-idle", in.Stall.Idle,
		stallUsage("on a canary request while otherwise idle", tracker.Defaults.Idle.String()))
	fs.DurationVar(
		&in.Canary.Interval,
		"instance-canary-interval",
		in.Canary.Interval,
		fmt.Sprintf("idle time after which the engine gets a canary request (not for grpc; 0: %v, negative: never)",
			tracker.Defaults.CanaryEvery),
	)
	fs.IntVar(
		&in.Canary.Failures,
		"instance-canary-failures",
		in.Canary.Failures,
		fmt.Sprintf("consecutive failed canary requests after which the model server has failed (not for grpc; 0: %d)",
			tracker.Defaults.Canaries),
	)
	fs.BoolVar(&in.Canary.Blind, "instance-canary-blind", in.Canary.Blind,
		"send canary requests even if the server does not report whether it is busy (not for grpc)")
	fs.StringVar(&in.Canary.Path, "instance-canary-path", in.Canary.Path,
		"`path` of a canary request of your own, for any HTTP server; implies --instance-canary-blind "+
			"(default: the preset's request)")
	fs.StringVar(&in.Canary.Body, "instance-canary-body", in.Canary.Body,
		"body to POST to --instance-canary-path: JSON, or a URL-encoded form (default: none, and the request is a GET)")
	fs.BoolVar(&in.Tags.NoFailover, "no-failover", in.Tags.NoFailover, "never promote the instance automatically")
	fs.IntVar(&in.Capacity, "instance-capacity", in.Capacity,
		"requests that the model server runs at once, for balanced routes (default: what the server reports)")
	fs.Float64Var(&in.Weight, "instance-weight", in.Weight,
		"relative share of conversations that the model server gets with --gate-balance spread (default: 1)")
	fs.Int32Var(&in.Tags.Priority, "priority", in.Tags.Priority,
		"failover priority of the instance; higher is preferred")
	fs.StringVar(&in.Tags.Zone, "zone", in.Tags.Zone, "zone of the instance")
	input.Flags(fs)
}

// stallUsage is the text of a flag that says for how long an engine may stand still.
func stallUsage(when, byDefault string) string {
	return fmt.Sprintf("how long the engine may make no progress %s before it counts as hung (not for grpc; 0: %s)",
		when, byDefault)
}

// instanceFlags are the flags that describe the one instance.
var instanceFlags = []string{
	"group", "instance-kind", "instance-target", "instance-address", "instance-grpc-address", "instance-interval",
	"instance-timeout",
	"instance-fail-after", "instance-promote", "instance-demote", "instance-fence", "instance-standby",
	"instance-version", "instance-model", "instance-metrics", "instance-ca",
	"instance-server-name", "instance-api-key-file", "instance-capacity", "instance-weight",
	"instance-stall-decode", "instance-stall-prefill", "instance-stall-idle",
	"instance-canary-interval", "instance-canary-failures", "instance-canary-blind",
	"instance-canary-path", "instance-canary-body", "no-failover", "priority", "zone",
}
