// SPDX-License-Identifier: Apache-2.0

package config

import (
	"time"

	"github.com/hastate/hastate/gate/resume"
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
	BufferText        bool          `yaml:"buffer_text"`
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
	Protect           *bool         `yaml:"protect"`
	AllowPaths        []string      `yaml:"allow_paths" input:"list"`
	DenyPaths         []string      `yaml:"deny_paths" input:"list"`
	APIKeysFile       string        `yaml:"api_keys_file"`
	Open              bool          `yaml:"open"`
	IgnoreGroupHeader bool          `yaml:"ignore_group_header"`
	TrustedProxies    []string      `yaml:"trusted_proxies" input:"list"`
	RewriteHost       *bool         `yaml:"rewrite_host"`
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

// Unused reports whether features of the gate are set although it is disabled. That is no error,
// because a witness may share its configuration with the other nodes.
func (o Gate) Unused() bool {
	return o.Listen == "" &&
		(o.Warm ||
			o.StoreResponses ||
			isOn(o.Protect) ||
			o.Balance != "" ||
			o.APIKeysFile != "" ||
			len(o.Fallback)+len(o.Routes)+len(o.Groups) > 0 ||
			o.Client != ClientLimits{})
}

// isOn reports whether a setting whose default depends on others is set to true.
func isOn(setting *bool) bool { return setting != nil && *setting }
