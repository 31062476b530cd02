// SPDX-License-Identifier: Apache-2.0

package main

import (
	_ "embed"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/instance/verdict"
	"github.com/hastate/hastate/internal/input"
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
	NodeID          string            `yaml:"node_id"`
	DataDir         string            `yaml:"data_dir"`
	Listen          string            `yaml:"listen"`
	Advertise       string            `yaml:"advertise"`
	HTTPListen      string            `yaml:"http_listen"`
	PProf           bool              `yaml:"pprof"`
	Gate            gateOptions       `yaml:"gate"`
	BootstrapExpect int               `yaml:"bootstrap_expect"`
	Join            []string          `yaml:"join" input:"list"`
	Replica         bool              `yaml:"replica"`
	Profile         string            `yaml:"profile"`
	AllowPlaintext  bool              `yaml:"allow_plaintext"`
	TLS             tlsOptions        `yaml:"tls"`
	Snapshot        snapshotOptions   `yaml:"snapshot"`
	LogStore        string            `yaml:"log_store"`
	Nice            int               `yaml:"nice"`
	Log             logOptions        `yaml:"log"`
	Instances       []instanceOptions `yaml:"instances"`
	Child           childOptions      `yaml:"child"`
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
	Interval  time.Duration `yaml:"interval"`
	Timeout   time.Duration `yaml:"timeout"`
	FailAfter int           `yaml:"fail_after"`
	Promote   []string      `yaml:"promote" input:"command"`
	Demote    []string      `yaml:"demote" input:"command"`
	Fence     string        `yaml:"fence"`
	Version   string        `yaml:"version"`
	Model     string        `yaml:"model"`
	Metrics   string        `yaml:"metrics"`
	CA        string        `yaml:"ca"`
	Name      string        `yaml:"server_name"`
	KeyFile   string        `yaml:"api_key_file"`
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
		Child: defaultChildOptions(),
	}
}

// bindFlags defines the flags over o. The instance flags describe the one
// instance beside the node; several need the file.
func bindFlags(fs *pflag.FlagSet, o *options, in *instanceOptions) {
	fs.StringVar(&o.NodeID, "node-id", o.NodeID, "unique name of this node; never changes for a data folder")
	fs.StringVar(&o.DataDir, "data-dir", o.DataDir, "folder of this node alone")
	fs.StringVar(&o.Listen, "listen", o.Listen, "gRPC address")
	fs.StringVar(&o.Advertise, "advertise", o.Advertise, "gRPC address as others reach it (default: --listen)")
	fs.StringVar(&o.HTTPListen, "http-listen", o.HTTPListen, "HTTP address for probes and metrics; empty: none")
	fs.BoolVar(&o.PProf, "pprof", o.PProf, "let anybody who reaches the HTTP port take profiles of this process (/debug/pprof/)")
	bindGateFlags(fs, &o.Gate)
	fs.IntVar(&o.BootstrapExpect, "bootstrap-expect", o.BootstrapExpect, "if there is no cluster yet, begin one when this many nodes have found each other through --join")
	fs.Var(input.ListValue(&o.Join), "join", "gRPC addresses of other nodes, comma-separated")
	fs.BoolVar(&o.Replica, "replica", o.Replica, "join without a vote")
	fs.StringVar(&o.Profile, "profile", o.Profile, "timeouts: fast, lan or wan; the same on every node")
	fs.BoolVar(&o.AllowPlaintext, "allow-plaintext", o.AllowPlaintext, "serve and dial without TLS off loopback")
	fs.StringVar(&o.TLS.Cert, "tls-cert", o.TLS.Cert, "certificate of this node, PEM")
	fs.StringVar(&o.TLS.Key, "tls-key", o.TLS.Key, "its key, PEM")
	fs.StringVar(&o.TLS.CA, "tls-ca", o.TLS.CA, "authority that nodes and clients must be signed by, PEM")
	fs.DurationVar(&o.Snapshot.Interval, "snapshot-interval", o.Snapshot.Interval, "time between two looks whether the log wants compaction")
	fs.Uint64Var(&o.Snapshot.Threshold, "snapshot-threshold", o.Snapshot.Threshold, "log entries that make a snapshot worth while")
	fs.Uint64Var(&o.Snapshot.Trailing, "snapshot-trailing", o.Snapshot.Trailing, "log entries kept for followers that are behind")
	fs.Int64Var(&o.Snapshot.LogBytes, "snapshot-log-bytes", o.Snapshot.LogBytes, "`size` of the log at which it is compacted at once, down to half of it")
	fs.StringVar(&o.LogStore, "log-store", o.LogStore, "how the Raft log is kept: bolt or segments (default: as it is in the data folder, "+string(node.DefaultLogStore)+" in a new one)")
	fs.IntVar(&o.Nice, "nice", o.Nice, "priority for the processor, -20 (first) to 19; what it was started with is kept if that is lower, or if it may not change it")
	fs.StringVar(&o.Log.Level, "log-level", o.Log.Level, "debug, info, warn or error")
	fs.StringVar(&o.Log.Format, "log-format", o.Log.Format, "text or json")
	bindChildFlags(fs, &o.Child)

	fs.StringVar(&in.Group, "group", in.Group, "group of the instance")
	fs.StringVar(&in.Kind, "instance-kind", in.Kind, "how the model server is attached: grpc, http, tcp, or the name of a preset such as vllm")
	fs.StringVar(&in.Target, "instance-target", in.Target, "where it is watched: host:port, a health URL for http, a base URL for most presets")
	fs.StringVar(&in.Address, "instance-address", in.Address, "where its clients reach it, and the gate (default with a gate: the host and port of --instance-target; not for grpc)")
	fs.DurationVar(&in.Interval, "instance-interval", in.Interval, "time between two probes (0: the kind's default)")
	fs.DurationVar(&in.Timeout, "instance-timeout", in.Timeout, "longest time of one probe (0: the kind's default)")
	fs.IntVar(&in.FailAfter, "instance-fail-after", in.FailAfter, "probes that must fail in a row (0: the kind's default)")
	fs.Var(input.CommandValue(&in.Promote), "instance-promote", "command that promotes it, comma-separated words (not for grpc)")
	fs.Var(input.CommandValue(&in.Demote), "instance-demote", "command that ends its work and leaves it a healthy standby, safe to repeat, comma-separated words (required for http and tcp)")
	fs.StringVar(&in.Fence, "instance-fence", in.Fence, "how a former primary is stopped from serving: gate (close the gate, keep the server running), kill (abort its work, run the demote hook, or kill it), or auto (the default: gate for an inference preset without hooks on loopback behind this node's gate, otherwise kill)")
	fs.StringVar(&in.Version, "instance-version", in.Version, "registered model that the server is started with, `NAME:VERSION`, if it does not show its digest (not for grpc)")
	fs.StringVar(&in.Model, "instance-model", in.Model, "model that canaries ask for, and that a server which has none in memory is told to load (presets; default: the first that the server shows)")
	fs.StringVar(&in.Metrics, "instance-metrics", in.Metrics, "URL of the engine's counters (presets; default: where the preset says)")
	fs.StringVar(&in.CA, "instance-ca", in.CA, "authority that has signed the server's certificate, or that certificate itself, PEM; read at the start only (presets and http; default: the system's)")
	fs.StringVar(&in.Name, "instance-server-name", in.Name, "name that the server's certificate is for (presets and http; default: the host of --instance-target)")
	fs.StringVar(&in.KeyFile, "instance-api-key-file", in.KeyFile, "file with the API key that the server asks for; read again when it changes (presets and http)")
	fs.DurationVar(&in.Stall.Decode, "instance-stall-decode", in.Stall.Decode, stallUsage("while its requests are being answered", verdict.Defaults.Decode))
	fs.DurationVar(&in.Stall.Prefill, "instance-stall-prefill", in.Stall.Prefill, stallUsage("while it may be reading a prompt", verdict.Defaults.Prefill)+"; more than the longest prompt takes, unless the server shows that one is read on, as vllm, sglang and llamacpp do")
	fs.DurationVar(&in.Stall.Idle, "instance-stall-idle", in.Stall.Idle, stallUsage("for a canary, with nothing else to do", verdict.Defaults.Idle))
	fs.DurationVar(&in.Canary.Interval, "instance-canary-interval", in.Canary.Interval, fmt.Sprintf("time without a sign of life after which an idle engine gets a canary (presets; 0: %v, negative: never)", verdict.Defaults.CanaryEvery))
	fs.IntVar(&in.Canary.Failures, "instance-canary-failures", in.Canary.Failures, fmt.Sprintf("canaries that must fail in a row (presets; 0: %d)", verdict.Defaults.Canaries))
	fs.BoolVar(&in.Canary.Blind, "instance-canary-blind", in.Canary.Blind, "send canaries also to a server that does not show whether it has work (presets)")
	fs.BoolVar(&in.Tags.NoFailover, "no-failover", in.Tags.NoFailover, "never promote the instance automatically")
	fs.Int32Var(&in.Tags.Priority, "priority", in.Tags.Priority, "higher is preferred as primary")
	fs.StringVar(&in.Tags.Zone, "zone", in.Tags.Zone, "zone of the instance")
	input.Flags(fs)
}

// bindChildFlags defines the flags about the model server that is started.
func bindChildFlags(fs *pflag.FlagSet, c *childOptions) {
	fs.StringVar(&c.Restart, "child-restart", c.Restart, "whether a COMMAND that has ended is started again: always, or never: the node hands over and ends with its exit code")
	fs.IntVar(&c.Crashes, "child-crashes", c.Crashes, "so many ends within --child-window are a crash loop: it is not started again for a window, or until SIGUSR1")
	fs.DurationVar(&c.Window, "child-window", c.Window, "see --child-crashes")
	fs.DurationVar(&c.StartTimeout, "child-start-timeout", c.StartTimeout, "time that it may take to get ready; then it is ended, which counts as a crash (0: no limit; 'hactl status' says for how long it has been starting)")
	fs.DurationVar(&c.StopTimeout, "child-stop-timeout", c.StopTimeout, "time between SIGTERM and SIGKILL when the node stops")
	fs.StringVar(&c.Log, "child-log", c.Log, "file for its output; full ones are kept as FILE.1 to FILE.3 (default: standard error, each line with its name)")
	fs.Int64Var(&c.LogBytes, "child-log-bytes", c.LogBytes, "`size` at which the file is full")
}

// stallUsage is the text of a flag that says for how long an engine may stand still.
func stallUsage(when string, value time.Duration) string {
	return fmt.Sprintf("how long the engine may make no step %s (presets; 0: %v)", when, value)
}

// instanceFlags are the flags that describe the one instance.
var instanceFlags = []string{
	"group", "instance-kind", "instance-target", "instance-address", "instance-interval", "instance-timeout",
	"instance-fail-after", "instance-promote", "instance-demote", "instance-fence", "instance-version", "instance-model", "instance-metrics", "instance-ca",
	"instance-server-name", "instance-api-key-file",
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
				return o, fmt.Errorf("--%s is given, but no instance: add --instance-kind, --instance-target and --instance-address", name)
			}
		}
		o.Instances = []instanceOptions{}
		return o, nil
	}
	o.Instances = []instanceOptions{in}
	return o, nil
}

func mergeFlags(o *options, in *instanceOptions, getenv func(string) (string, bool), given *pflag.FlagSet, several bool) error {
	fs := pflag.NewFlagSet("options", pflag.ContinueOnError)
	bindFlags(fs, o, in)
	isInstance := map[string]bool{}
	for _, name := range instanceFlags {
		isInstance[name] = true
	}
	var errs []error
	set := func(name, value, where string) {
		if several && isInstance[name] {
			errs = append(errs, fmt.Errorf("%s: the file has several instances, set it there", where))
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
