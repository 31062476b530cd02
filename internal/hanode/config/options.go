// SPDX-License-Identifier: Apache-2.0

// Package config is the configuration of "hanode run" and "hanode gate": the keys of their files,
// their flags and variables, and node.env.
//
// NodeSettings and AppGateSettings declare each setting. Its flag, variable, default, help, lines in
// the sample and entry in the reference all come from there. To add one, give it a row and a field
// for its value, and run "make docs".
//
// Load merges the sources into Options, Options.Normalized brings the values into one form, and
// NodeConfig converts them to a node.Config.
//
// The types of the keys build on every system, because hactl checks a fleet's settings with them.
package config

import "time"

// Dir is where the packages keep the configuration.
const Dir = "/etc/hanode"

// Options is the configuration as people write it: defaults, then the file, then
// the environment, then flags.
type Options struct {
	NodeID           string        `yaml:"node_id"`
	DataDir          string        `yaml:"data_dir"`
	Listen           string        `yaml:"listen"`
	Advertise        string        `yaml:"advertise"`
	HTTPListen       string        `yaml:"http_listen"`
	APIListen        string        `yaml:"api_listen"`
	PProf            bool          `yaml:"pprof"`
	Gate             Gate          `yaml:"gate"`
	BootstrapExpect  int           `yaml:"bootstrap_expect"`
	Join             []string      `yaml:"join" input:"list"`
	Restore          Restore       `yaml:"restore"`
	Replica          bool          `yaml:"replica"`
	DeadVoterTimeout time.Duration `yaml:"dead_voter_timeout"`
	Profile          string        `yaml:"profile"`
	AllowPlaintext   bool          `yaml:"allow_plaintext"`
	TLS              TLS           `yaml:"tls"`
	Backup           Backup        `yaml:"backup"`
	S3               S3            `yaml:"s3"`
	Snapshot         Snapshot      `yaml:"snapshot"`
	LogStore         string        `yaml:"log_store"`
	Nice             int           `yaml:"nice"`
	Log              Log           `yaml:"log"`
	Instances        []Instance    `yaml:"instances"`
	Child            Child         `yaml:"child"`
	// FleetRevision is read together with the file.
	FleetRevision []byte `yaml:"-"`
	// FleetServer is set if the file is in a subdirectory of a fleet's host, as a model server's is.
	FleetServer bool `yaml:"-"`
}

// TLS names the files for mutual TLS between nodes and with clients of the API.
type TLS struct {
	Cert string `yaml:"cert"`
	Key  string `yaml:"key"`
	CA   string `yaml:"ca"`
}

// Snapshot converts to node.SnapshotPolicy.
type Snapshot struct {
	Interval  time.Duration `yaml:"interval"`
	Threshold uint64        `yaml:"threshold"`
	Trailing  uint64        `yaml:"trailing"`
	LogBytes  int64         `yaml:"log_bytes"`
}

// Log sets the level and format of the node's log.
type Log struct {
	Level  string `yaml:"level"`
	Format string `yaml:"format"`
}

// Instance describes a model server, and how the node checks, promotes and fences it.
type Instance struct {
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
	Variant   string        `yaml:"variant"`
	Model     string        `yaml:"model"`
	Metrics   string        `yaml:"metrics"`
	CA        string        `yaml:"ca"`
	Name      string        `yaml:"server_name"`
	KeyFile   string        `yaml:"api_key_file"`
	Capacity  int           `yaml:"capacity"`
	Weight    float64       `yaml:"weight"`
	Stall     Stall         `yaml:"stall"`
	Canary    Canary        `yaml:"canary"`
	Tags      Tags          `yaml:"tags"`
}

// Stall converts to adapter.Stall.
type Stall struct {
	Decode  time.Duration `yaml:"decode"`
	Prefill time.Duration `yaml:"prefill"`
	Idle    time.Duration `yaml:"idle"`
}

// Canary is adapter.Canary.
type Canary struct {
	Interval time.Duration `yaml:"interval"`
	Failures int           `yaml:"failures"`
	Blind    *bool         `yaml:"blind"`
	Path     string        `yaml:"path"`
	Body     string        `yaml:"body"`
}

// Tags influence which instance becomes the primary.
type Tags struct {
	NoFailover bool   `yaml:"no_failover"`
	Priority   int32  `yaml:"priority"`
	Zone       string `yaml:"zone"`
}
