// SPDX-License-Identifier: Apache-2.0

package config

import (
	"time"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/gate/proxy"
)

// Gate configures the node's gate. Its routing settings are those of the default route.
type Gate struct {
	Listen            string        `yaml:"listen"`
	Advertise         string        `yaml:"advertise"`
	TLS               GateTLS       `yaml:"tls"`
	Group             string        `yaml:"group"`
	AccessLog         bool          `yaml:"access_log"`
	StopTimeout       time.Duration `yaml:"stop_timeout"`
	Resume            string        `yaml:"resume"`
	BufferText        *bool         `yaml:"buffer_text"`
	Warm              bool          `yaml:"warm"`
	StoreResponses    bool          `yaml:"store_responses"`
	Balance           string        `yaml:"balance"`
	Warming           Warming       `yaml:"warming"`
	ResponsesTTL      time.Duration `yaml:"responses_ttl"`
	ResponsesQuota    int64         `yaml:"responses_quota" input:"size"`
	Fallback          []string      `yaml:"fallback" input:"list"`
	FallbackKeyFile   string        `yaml:"fallback_key_file"`
	FallbackModel     string        `yaml:"fallback_model"`
	Client            ClientLimits  `yaml:"client"`
	Protect           bool          `yaml:"protect"`
	AllowPaths        []string      `yaml:"allow_paths" input:"list"`
	DenyPaths         []string      `yaml:"deny_paths" input:"list"`
	APIKeysFile       string        `yaml:"api_keys_file"`
	IgnoreGroupHeader bool          `yaml:"ignore_group_header"`
	TrustedProxies    []string      `yaml:"trusted_proxies" input:"list"`
	RewriteHost       bool          `yaml:"rewrite_host"`
	Limits            GateLimits    `yaml:"limits"`
	Routes            []Route       `yaml:"routes"`

	Groups map[string]GroupPaths `yaml:"groups"`
}

// GroupPaths are proxy.GroupPaths.
type GroupPaths struct {
	Paths     []string `yaml:"paths" input:"list"`
	Stateless []string `yaml:"stateless" input:"list"`
}

// GateTLS names the certificate that the gate presents to clients.
type GateTLS struct {
	Cert string `yaml:"cert"`
	Key  string `yaml:"key"`
}

// GateLimits are proxy.Limits.
type GateLimits struct {
	Requests    int           `yaml:"requests"`
	Held        int           `yaml:"held"`
	HoldTime    time.Duration `yaml:"hold_time"`
	KeptBytes   int64         `yaml:"kept_bytes"`
	KeptBody    int64         `yaml:"kept_body" input:"size"`
	SpoolBytes  int64         `yaml:"spool_bytes"`
	SpoolBody   int64         `yaml:"spool_body" input:"size"`
	HeaderBytes int           `yaml:"header_bytes"`
	HeaderTime  time.Duration `yaml:"header_time"`
	Slow        time.Duration `yaml:"slow"`
	Idle        time.Duration `yaml:"idle"`
}

// Warming are proxy.Warming.
type Warming struct {
	MinBytes    int64 `yaml:"min_bytes"`
	QueueBytes  int64 `yaml:"queue_bytes"`
	Queue       int   `yaml:"queue"`
	Concurrency int   `yaml:"concurrency"`
}

// ClientLimits are proxy.ClientLimits.
type ClientLimits struct {
	Key        string `yaml:"key"`
	Rate       string `yaml:"rate"`
	Burst      int    `yaml:"burst"`
	Concurrent int    `yaml:"concurrent"`
	BodyBytes  int64  `yaml:"body_bytes"`
}

// Route converts to proxy.Route.
type Route struct {
	Host            string       `yaml:"host"`
	Path            string       `yaml:"path"`
	Group           string       `yaml:"group"`
	Model           string       `yaml:"model"`
	ServedModel     string       `yaml:"served_model"`
	Balance         string       `yaml:"balance"`
	StripPath       bool         `yaml:"strip_path"`
	Standbys        bool         `yaml:"standbys"`
	Resume          resume.Mode  `yaml:"resume"`
	Warm            bool         `yaml:"warm"`
	StoreResponses  bool         `yaml:"store_responses"`
	Fallback        []string     `yaml:"fallback" input:"list"`
	FallbackKeyFile string       `yaml:"fallback_key_file"`
	FallbackModel   string       `yaml:"fallback_model"`
	Client          ClientLimits `yaml:"client"`
	Protect         bool         `yaml:"protect"`
}

func defaultGateOptions() Gate {
	limits := GateLimits(proxy.DefaultLimits)
	// They follow the memory limit.
	limits.Requests = 0
	limits.KeptBytes = 0
	// The gate extends its own default during a restart, but not a value that the user has written.
	limits.HoldTime = 0
	return Gate{
		Limits:         limits,
		Routes:         []Route{},
		Groups:         map[string]GroupPaths{},
		TrustedProxies: []string{},
		Fallback:       []string{},
		AllowPaths:     []string{},
		DenyPaths:      []string{},
		StopTimeout:    150 * time.Second, // the systemd units allow 180 s
	}
}

func bindGateFlags(fs *pflag.FlagSet, o *Gate) {
	fs.StringVar(&o.Listen, "gate-listen", o.Listen,
		"listen address of the gate, the proxy that sends client requests to the primary; empty disables it")
	fs.StringVar(&o.Advertise, "gate-advertise", o.Advertise,
		"gate address that other gates dial; not 0.0.0.0 (default: --gate-listen)")
	fs.StringVar(&o.TLS.Cert, "gate-tls-cert", o.TLS.Cert, "TLS certificate that the gate presents to clients, PEM")
	fs.StringVar(&o.TLS.Key, "gate-tls-key", o.TLS.Key, "private key of that certificate, PEM, unencrypted")
	fs.StringVar(&o.Group, "gate-group", o.Group,
		"group for requests that name none and match no route (default: "+
			"the group of this node's only instance, otherwise default)")
	fs.DurationVar(&o.StopTimeout, "gate-stop-timeout", o.StopTimeout,
		"how long requests through the gate may run after SIGINT or SIGTERM")
	fs.BoolVar(&o.AccessLog, "gate-access-log", o.AccessLog, "log each request through the gate")
	fs.StringVar(&o.Resume, "gate-resume", o.Resume,
		"how running inference requests survive a failover: auto (retry or continue), "+
			"always (also buffer tool calls and other output that cannot be continued), off, "+
			"same (only replay) or any (trust unverified servers); default: "+
			"auto for model server presets, otherwise off")
	fs.StringVar(&o.Balance, "gate-balance", o.Balance,
		"serve stateless inference on all ready servers: spread (each conversation stays on one) or spill (fill them "+
			"by --priority); gives up one server at a time (default route)")
	fs.BoolVar(&o.StoreResponses, "gate-store-responses", o.StoreResponses,
		"store the prompts and outputs of /v1/responses in the cluster, "+
			"so that previous_response_id works on any server and after a failover (default route)")
	fs.DurationVar(&o.ResponsesTTL, "gate-responses-ttl", o.ResponsesTTL,
		"how long a chain of stored responses is kept after its last change (default: 30d)")
	fs.Int64Var(&o.ResponsesQuota, "gate-responses-quota", o.ResponsesQuota,
		"maximum `size` of the stored responses of one named API key, "+
			"or of all clients without --gate-api-keys-file (default: 1GiB)")
	fs.BoolVar(&o.Warm, "gate-warm", o.Warm,
		"send the long prompts that the primary has served to its likely successor, "+
			"to keep that standby's prefix cache warm (default route)")
	fs.Var(input.ListValue(&o.Fallback), "gate-fallback",
		"who serves stateless inference while the primary cannot, in order: "+
			"standby, local (this node's server, without a quorum) and a URL; "+
			"gives up one server at a time (default route)")
	fs.StringVar(&o.FallbackKeyFile, "gate-fallback-key-file", o.FallbackKeyFile,
		"file with the API key for the fallback URL; clients' own credentials are never sent there")
	fs.StringVar(&o.FallbackModel, "gate-fallback-model", o.FallbackModel,
		"model name to request from the fallback URL (default: the client's)")
	fs.StringVar(&o.Client.Key, "gate-client-key", o.Client.Key,
		"what identifies a client for limits: address (the default), "+
			"api-key (the default with --gate-api-keys-file) or header:NAME; "+
			"any --gate-client-* flag also limits each client to a fair share of the held requests (default "+
			"route, per gate)")
	fs.StringVar(&o.Client.Rate, "gate-client-rate", o.Client.Rate,
		"request rate per client, such as 100/s or 5/day (default: no limit)")
	fs.IntVar(&o.Client.Burst, "gate-client-burst", o.Client.Burst,
		"requests that a client may send at once (default: the number in --gate-client-rate)")
	fs.IntVar(&o.Client.Concurrent, "gate-client-concurrent", o.Client.Concurrent,
		"requests in progress per client (default: no limit)")
	fs.Int64Var(&o.Client.BodyBytes, "gate-client-body-bytes", o.Client.BodyBytes,
		"maximum `size` of a request body, such as 1MiB (default: no limit)")
	fs.BoolVar(&o.Protect, "gate-protect", o.Protect,
		"pass only inference requests, on every route; "+
			"others, such as the model server's sleep, load and delete endpoints, get 403")
	fs.Var(input.ListValue(&o.AllowPaths), "gate-allow-paths",
		"more requests that --gate-protect passes, comma-separated, such as /metrics,POST:/app/*/run,GET:/ui/**")
	fs.Var(input.ListValue(&o.DenyPaths), "gate-deny-paths",
		"requests that --gate-protect refuses although they are inference, written like --gate-allow-paths")
	fs.StringVar(&o.APIKeysFile, "gate-api-keys-file", o.APIKeysFile,
		"file with the keys that clients need, one NAME: KEY per line; reloaded when it changes. "+
			"The model server then gets the key of --instance-api-key-file")
	fs.BoolVar(&o.IgnoreGroupHeader, "gate-ignore-group-header", o.IgnoreGroupHeader,
		"ignore X-HA-Group from clients, so that only the routes select a group")
	fs.Var(input.ListValue(&o.TrustedProxies), "gate-trusted-proxies",
		"CIDR ranges or IP addresses of load balancers whose Forwarded and X-Forwarded-* headers are kept, "+
			"comma-separated; if set, those headers are dropped from other clients")
	fs.BoolVar(&o.RewriteHost, "gate-rewrite-host", o.RewriteHost,
		"send the model server its own address as Host instead of the client's (the ollama preset does this by itself)")
	fs.DurationVar(&o.Limits.HoldTime, "gate-hold-time", o.Limits.HoldTime,
		"how long a request may wait for a primary (default 30s, and longer while the last server restarts)")
}

// Unused reports whether features of the gate are set although it is disabled. That is no error,
// because a witness may share its configuration with the other nodes.
func (o Gate) Unused() bool {
	return o.Listen == "" &&
		(o.Warm ||
			o.StoreResponses ||
			o.Protect ||
			o.Balance != "" ||
			o.APIKeysFile != "" ||
			len(o.Fallback)+len(o.Routes)+len(o.Groups) > 0 ||
			o.Client != ClientLimits{})
}
