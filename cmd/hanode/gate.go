// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/gate"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/input"
	"github.com/hastate/hastate/node"
)

type gateOptions struct {
	Listen         string           `yaml:"listen"`
	Advertise      string           `yaml:"advertise"`
	TLS            gateTLSOptions   `yaml:"tls"`
	Group          string           `yaml:"group"`
	AccessLog      bool             `yaml:"access_log"`
	Resume         string           `yaml:"resume"`
	Warm           bool             `yaml:"warm"`
	Warming        warmingOptions   `yaml:"warming"`
	TrustedProxies []string         `yaml:"trusted_proxies" input:"list"`
	RewriteHost    bool             `yaml:"rewrite_host"`
	Limits         gateLimitOptions `yaml:"limits"`
	Routes         []routeOptions   `yaml:"routes"`
}

type gateTLSOptions struct {
	Cert string `yaml:"cert"`
	Key  string `yaml:"key"`
}

// gateLimitOptions are gate.Limits.
type gateLimitOptions struct {
	Requests    int           `yaml:"requests"`
	Held        int           `yaml:"held"`
	HoldTime    time.Duration `yaml:"hold_time"`
	KeptBytes   int64         `yaml:"kept_bytes"`
	KeptBody    int64         `yaml:"kept_body" input:"size"`
	HeaderBytes int           `yaml:"header_bytes"`
	HeaderTime  time.Duration `yaml:"header_time"`
	Slow        time.Duration `yaml:"slow"`
	Idle        time.Duration `yaml:"idle"`
}

// warmingOptions are gate.Warming.
type warmingOptions struct {
	MinBytes    int64 `yaml:"min_bytes"`
	QueueBytes  int64 `yaml:"queue_bytes"`
	Queue       int   `yaml:"queue"`
	Concurrency int   `yaml:"concurrency"`
}

// routeOptions are a gate.Route.
type routeOptions struct {
	Host      string      `yaml:"host"`
	Path      string      `yaml:"path"`
	Group     string      `yaml:"group"`
	StripPath bool        `yaml:"strip_path"`
	Standbys  bool        `yaml:"standbys"`
	Resume    resume.Mode `yaml:"resume"`
	Warm      bool        `yaml:"warm"`
}

func defaultGateOptions() gateOptions {
	return gateOptions{Limits: gateLimitOptions(gate.DefaultLimits), Routes: []routeOptions{}, TrustedProxies: []string{}}
}

func bindGateFlags(fs *pflag.FlagSet, o *gateOptions) {
	fs.StringVar(&o.Listen, "gate-listen", o.Listen, "listen address of the gate, the proxy that sends client requests to the primary; empty disables it")
	fs.StringVar(&o.Advertise, "gate-advertise", o.Advertise, "gate address that other gates dial; not 0.0.0.0 (default: --gate-listen)")
	fs.StringVar(&o.TLS.Cert, "gate-tls-cert", o.TLS.Cert, "TLS certificate that the gate presents to clients, PEM")
	fs.StringVar(&o.TLS.Key, "gate-tls-key", o.TLS.Key, "private key of that certificate, PEM, unencrypted")
	fs.StringVar(&o.Group, "gate-group", o.Group, "group for requests that name none and match no route (default: the group of this node's only instance, otherwise default)")
	fs.BoolVar(&o.AccessLog, "gate-access-log", o.AccessLog, "log each request through the gate")
	fs.StringVar(&o.Resume, "gate-resume", o.Resume, "continue an interrupted completion stream on the next primary: same (only with temperature 0 or a seed) or any (the rest may differ); default: the stream fails")
	fs.BoolVar(&o.Warm, "gate-warm", o.Warm, "send the long prompts that the primary has served to its likely successor, to keep that standby's prefix cache warm (default route)")
	fs.Var(input.ListValue(&o.TrustedProxies), "gate-trusted-proxies", "CIDR ranges or IP addresses of load balancers whose Forwarded and X-Forwarded-* headers are kept, comma-separated; if set, those headers are dropped from other clients")
	fs.BoolVar(&o.RewriteHost, "gate-rewrite-host", o.RewriteHost, "send the model server its own address as Host instead of the client's (the ollama preset does this by itself)")
	fs.DurationVar(&o.Limits.HoldTime, "gate-hold-time", o.Limits.HoldTime, "how long a request may wait for a primary")
}

// config turns what people wrote into what the node takes.
func (o gateOptions) config() (node.GateConfig, error) {
	c := node.GateConfig{Listen: o.Listen, Advertise: o.Advertise}
	c.Group, c.AccessLog, c.Limits = o.Group, o.AccessLog, gate.Limits(o.Limits)
	c.Resume, c.RewriteHost = resume.Mode(o.Resume), o.RewriteHost
	c.Warm, c.Warming = o.Warm, gate.Warming(o.Warming)
	for _, text := range o.TrustedProxies {
		prefix, err := input.Prefix(text)
		if err != nil {
			return c, fmt.Errorf("gate trusted proxies: %w", err)
		}
		c.TrustedProxies = append(c.TrustedProxies, prefix)
	}
	for _, r := range o.Routes {
		c.Routes = append(c.Routes, gate.Route(r))
	}
	if o.TLS == (gateTLSOptions{}) {
		return c, nil
	}
	if o.TLS.Cert == "" || o.TLS.Key == "" {
		return c, errors.New("gate TLS needs both cert and key")
	}
	var err error
	if c.Certificate, err = node.OpenCertificate(node.CertificateFiles{
		Cert: o.TLS.Cert, Key: o.TLS.Key, EvenExpired: true, // gates know each other all the same, and the node has a vote
	}, nil); err != nil {
		return c, fmt.Errorf("gate: %w", err)
	}
	c.TLS = c.Certificate.Serving()
	return c, nil
}
