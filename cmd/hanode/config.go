// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	_ "embed"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/instance/verdict"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/cluster/revision"
	"github.com/hastate/hastate/node"
)

// sample is the commented sample file; a test holds it equal to the defaults.
//
//go:embed hanode.sample.yaml
var sample []byte

// maxConfigBytes bounds the configuration file.
const maxConfigBytes = 1 << 20

// options is the configuration as people write it: defaults, then the file, then
// the environment, then flags.
type options struct {
	NodeID           string            `yaml:"node_id"`
	DataDir          string            `yaml:"data_dir"`
	Listen           string            `yaml:"listen"`
	Advertise        string            `yaml:"advertise"`
	HTTPListen       string            `yaml:"http_listen"`
	APIListen        string            `yaml:"api_listen"`
	PProf            bool              `yaml:"pprof"`
	Gate             gateOptions       `yaml:"gate"`
	BootstrapExpect  int               `yaml:"bootstrap_expect"`
	Join             []string          `yaml:"join" input:"list"`
	Restore          restoreOptions    `yaml:"restore"`
	Replica          bool              `yaml:"replica"`
	DeadVoterTimeout time.Duration     `yaml:"dead_voter_timeout"`
	Profile          string            `yaml:"profile"`
	AllowPlaintext   bool              `yaml:"allow_plaintext"`
	TLS              tlsOptions        `yaml:"tls"`
	Backup           backupOptions     `yaml:"backup"`
	S3               s3Options         `yaml:"s3"`
	Snapshot         snapshotOptions   `yaml:"snapshot"`
	LogStore         string            `yaml:"log_store"`
	Nice             int               `yaml:"nice"`
	Log              logOptions        `yaml:"log"`
	Instances        []instanceOptions `yaml:"instances"`
	Child            childOptions      `yaml:"child"`
	// FleetRevision is read together with the file.
	FleetRevision []byte `yaml:"-"`
}

type tlsOptions struct {
	Cert string `yaml:"cert"`
	Key  string `yaml:"key"`
	CA   string `yaml:"ca"`
}

type snapshotOptions struct {
	Interval  time.Duration `yaml:"interval"`
	Threshold uint64        `yaml:"threshold"`
	Trailing  uint64        `yaml:"trailing"`
	LogBytes  int64         `yaml:"log_bytes"`
}

type logOptions struct {
	Level  string `yaml:"level"`
	Format string `yaml:"format"`
}

type instanceOptions struct {
	Group     string        `yaml:"group"`
	Kind      string        `yaml:"kind"`
	Target    string        `yaml:"target"`
	Address   string        `yaml:"address"`
	GRPC      string        `yaml:"grpc_address"`
	Interval  time.Duration `yaml:"interval"`
	Timeout   time.Duration `yaml:"timeout"`
	FailAfter int           `yaml:"fail_after"`
	Promote   []string      `yaml:"promote" input:"command"`
	Demote    []string      `yaml:"demote" input:"command"`
	Fence     string        `yaml:"fence"`
	Standby   string        `yaml:"standby"`
	Version   string        `yaml:"version"`
	Model     string        `yaml:"model"`
	Metrics   string        `yaml:"metrics"`
	CA        string        `yaml:"ca"`
	Name      string        `yaml:"server_name"`
	KeyFile   string        `yaml:"api_key_file"`
	Capacity  int           `yaml:"capacity"`
	Weight    float64       `yaml:"weight"`
	Stall     stallOptions  `yaml:"stall"`
	Canary    canaryOptions `yaml:"canary"`
	Tags      tagOptions    `yaml:"tags"`
}

type stallOptions struct {
	Decode  time.Duration `yaml:"decode"`
	Prefill time.Duration `yaml:"prefill"`
	Idle    time.Duration `yaml:"idle"`
}

type canaryOptions struct {
	Interval time.Duration `yaml:"interval"`
	Failures int           `yaml:"failures"`
	Blind    bool          `yaml:"blind"`
}

type tagOptions struct {
	NoFailover bool   `yaml:"no_failover"`
	Priority   int32  `yaml:"priority"`
	Zone       string `yaml:"zone"`
}

func defaultOptions() options {
	return options{
		Listen: "127.0.0.1:7001", HTTPListen: "127.0.0.1:7101", Gate: defaultGateOptions(), Join: []string{},
		Profile: election.Lan.Name, Nice: -10,
		Snapshot: snapshotOptions{
			Interval:  node.DefaultSnapshotPolicy.Interval,
			Threshold: node.DefaultSnapshotPolicy.Threshold,
			Trailing:  node.DefaultSnapshotPolicy.Trailing,
			LogBytes:  node.DefaultSnapshotPolicy.LogBytes,
		},
		Log: logOptions{Level: "info", Format: "text"}, Instances: []instanceOptions{},
		Child: defaultChildOptions(), Backup: backupOptions{Recipients: []string{}},
	}
}

// bindFlags defines the flags over o. The instance flags describe the one
// instance beside the node; several need the file.
func bindFlags(fs *pflag.FlagSet, o *options, in *instanceOptions) {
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
		stallUsage("while generating tokens", verdict.Defaults.Decode))
	fs.DurationVar(&in.Stall.Prefill, "instance-stall-prefill", in.Stall.Prefill,
		stallUsage("while it may be processing a prompt", verdict.Defaults.Prefill)+
			"; must exceed the longest prefill, unless the server reports prefill progress, as vllm, "+
			"sglang and llamacpp do")
	fs.DurationVar(&in.Stall.Idle, "instance-stall-idle", in.Stall.Idle,
		stallUsage("on a canary request while otherwise idle", verdict.Defaults.Idle))
	fs.DurationVar(
		&in.Canary.Interval,
		"instance-canary-interval",
		in.Canary.Interval,
		fmt.Sprintf("idle time after which the engine gets a canary request (presets; 0: %v, negative: never)",
			verdict.Defaults.CanaryEvery),
	)
	fs.IntVar(
		&in.Canary.Failures,
		"instance-canary-failures",
		in.Canary.Failures,
		fmt.Sprintf("consecutive failed canary requests after which the model server has failed (presets; 0: %d)",
			verdict.Defaults.Canaries),
	)
	fs.BoolVar(&in.Canary.Blind, "instance-canary-blind", in.Canary.Blind,
		"send canary requests even if the server does not report whether it is busy (presets)")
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

// bindChildFlags defines the flags about the model server that is started.
func bindChildFlags(fs *pflag.FlagSet, c *childOptions) {
	fs.StringVar(&c.Restart, "child-restart", c.Restart,
		"whether to restart COMMAND when it exits: always, or never (the node hands over and exits with its exit code)")
	fs.IntVar(&c.Crashes, "child-crashes", c.Crashes,
		"number of exits within --child-window that is a crash loop; "+
			"restarts then pause for one window, or until SIGUSR1")
	fs.DurationVar(&c.Window, "child-window", c.Window, "time window for --child-crashes")
	fs.DurationVar(&c.StartTimeout, "child-start-timeout", c.StartTimeout,
		"startup timeout: a server that is not ready by then is killed, which counts as a crash (0: no limit)")
	fs.DurationVar(&c.StopTimeout, "child-stop-timeout", c.StopTimeout,
		"time between SIGTERM and SIGKILL when the node stops")
	fs.StringVar(&c.Log, "child-log", c.Log,
		"log file for the output of COMMAND, rotated to FILE.1 through FILE.3 (default: "+
			"standard error, prefixed with its name)")
	fs.Int64Var(&c.LogBytes, "child-log-bytes", c.LogBytes, "`size` at which --child-log is rotated")
	fs.Var(input.ListValue(&c.SpareGPUs), "child-spare-gpus",
		"make COMMAND a spare on these GPUs, comma-separated: it runs only while its group needs it, "+
			"and never beside another spare of this host on one of them; COMMAND must select the GPUs itself")
}

// stallUsage is the text of a flag that says for how long an engine may stand still.
func stallUsage(when string, value time.Duration) string {
	return fmt.Sprintf("how long the engine may make no progress %s before it counts as hung (presets; 0: %v)",
		when, value)
}

// instanceFlags are the flags that describe the one instance.
var instanceFlags = []string{
	"group", "instance-kind", "instance-target", "instance-address", "instance-grpc-address", "instance-interval",
	"instance-timeout",
	"instance-fail-after", "instance-promote", "instance-demote", "instance-fence", "instance-standby",
	"instance-version", "instance-model", "instance-metrics", "instance-ca",
	"instance-server-name", "instance-api-key-file", "instance-capacity", "instance-weight",
	"instance-stall-decode", "instance-stall-prefill", "instance-stall-idle",
	"instance-canary-interval", "instance-canary-failures", "instance-canary-blind", "no-failover", "priority", "zone",
}

// loadOptions merges defaults, the file, the environment and the flags that were
// given, in this order.
func loadOptions(file string, getenv func(string) (string, bool), given *pflag.FlagSet) (options, error) {
	o := defaultOptions()
	if file != "" {
		if err := readFile(file, &o); err != nil {
			return o, err
		}
		o.findFilesIn(filepath.Dir(file))
		// Only a fleet's host has one.
		o.FleetRevision, _ = os.ReadFile(filepath.Join(filepath.Dir(file), revision.File))
	}
	if len(o.Instances) > 1 {
		return o, mergeFlags(&o, &instanceOptions{}, getenv, given, true)
	}
	var in instanceOptions
	if len(o.Instances) == 1 {
		in = o.Instances[0]
	}
	if err := mergeFlags(&o, &in, getenv, given, false); err != nil {
		return o, err
	}
	if in.Kind == "" && in.Target == "" && in.Address == "" {
		for _, name := range instanceFlags {
			if f := given.Lookup(name); f != nil && f.Changed {
				return o, fmt.Errorf(
					"--%s is given, but no instance: add --instance-kind, --instance-target and --instance-address",
					name,
				)
			}
		}
		o.Instances = []instanceOptions{}
		return o, nil
	}
	o.Instances = []instanceOptions{in}
	return o, nil
}

func mergeFlags(
	o *options,
	in *instanceOptions,
	getenv func(string) (string, bool),
	given *pflag.FlagSet,
	several bool,
) error {
	fs := pflag.NewFlagSet("options", pflag.ContinueOnError)
	bindFlags(fs, o, in)
	isInstance := map[string]bool{}
	for _, name := range instanceFlags {
		isInstance[name] = true
	}
	var errs []error
	set := func(name, value, where string) {
		if several && isInstance[name] {
			errs = append(errs, fmt.Errorf("%s: the file has several instances: set this option there", where))
			return
		}
		if err := fs.Lookup(name).Value.Set(value); err != nil {
			errs = append(errs, fmt.Errorf("%s: invalid value %q: %w", where, value, err))
		}
	}
	fs.VisitAll(func(f *pflag.Flag) {
		if value, ok := getenv(envName(f.Name)); ok {
			set(f.Name, value, envName(f.Name))
		}
	})
	given.Visit(func(f *pflag.Flag) {
		if fs.Lookup(f.Name) != nil {
			set(f.Name, f.Value.String(), "--"+f.Name)
		}
	})
	return errors.Join(errs...)
}

// readFile decodes a YAML file over o; unknown keys are refused.
func readFile(path string, o *options) error {
	f, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("read config: %w", err)
	}
	defer func() { _ = f.Close() }()
	data, err := io.ReadAll(io.LimitReader(f, maxConfigBytes+1))
	if err != nil {
		return fmt.Errorf("read config %s: %w", path, err)
	}
	if len(data) > maxConfigBytes {
		return fmt.Errorf("config %s is larger than %d bytes", path, maxConfigBytes)
	}
	if err := input.DecodeYAML(data, o); err != nil {
		return fmt.Errorf("config %s: %w", path, err)
	}
	return nil
}
