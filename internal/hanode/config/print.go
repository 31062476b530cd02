// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"cmp"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/backup/autobackup"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/tracker"
	"github.com/hastate/hastate/node"
)

const redacted = "REDACTED"

// Print writes valid options as YAML, with derived defaults and without secrets. It changes
// the instances of o.
func Print(w io.Writer, o Options, fromEnvFile []string) error {
	cfg, err := NodeConfig(o, io.Discard)
	if err != nil {
		return err
	}
	for i, resolved := range cfg.Instances {
		in := &o.Instances[i]
		in.Address = resolved.Address
		in.Fence = string(cfg.FenceOf(resolved))
		in.Canary.Blind = new(resolved.Attach.Canary.Blind)
		in.deriveDefaults()
	}
	o.Gate.RewriteHost = new(cfg.Gate.RewriteHost)
	o.deriveDefaults(cfg.Gate)
	root, err := withoutSecrets(o)
	if err != nil {
		return err
	}
	root.HeadComment = "The configuration is valid. " +
		"`hanode config` explains the keys, and what 0 or an empty value means."
	if len(fromEnvFile) > 0 {
		root.HeadComment += "\nIt includes " + EnvFile + ", which sets " + strings.Join(fromEnvFile, ", ") + "."
	}
	encoder := yaml.NewEncoder(w)
	encoder.SetIndent(2)
	return cmp.Or(encoder.Encode(root), encoder.Close())
}

// ForBugReport returns the options as YAML, without secrets and without the canary's request.
func ForBugReport(o Options) ([]byte, error) {
	o.Instances = slices.Clone(o.Instances)
	for i := range o.Instances {
		canary := &o.Instances[i].Canary
		if canary.Body != "" {
			canary.Body = redacted
		}
		if path, _, hasQuery := strings.Cut(canary.Path, "?"); hasQuery {
			canary.Path = path + "?" + redacted
		}
	}
	root, err := withoutSecrets(o)
	if err != nil {
		return nil, err
	}
	return yaml.Marshal(root)
}

// withoutSecrets encodes the options without the arguments of commands and the credentials of URLs.
// It changes the instances of o.
func withoutSecrets(o Options) (*yaml.Node, error) {
	// No rule tells which arguments of a command are secret.
	hideArguments := func(argv []string) []string {
		if len(argv) == 0 {
			return argv
		}
		// A whole command line may have been given as one word.
		program, _, hasSpace := strings.Cut(argv[0], " ")
		if strings.Contains(program, "=") {
			return []string{redacted}
		}
		if len(argv) == 1 && !hasSpace {
			return argv
		}
		return []string{program, redacted}
	}
	o.Child.Command = hideArguments(o.Child.Command)
	o.Child.Check = hideArguments(o.Child.Check)
	o.Child.Workers = slices.Clone(o.Child.Workers)
	for i, worker := range o.Child.Workers {
		o.Child.Workers[i].Command = hideArguments(worker.Command)
	}
	for i := range o.Instances {
		in := &o.Instances[i]
		in.Promote = hideArguments(in.Promote)
		in.Demote = hideArguments(in.Demote)
	}
	var root yaml.Node
	if err := root.Encode(o); err != nil {
		return nil, err
	}
	redactURLs(&root)
	return &root, nil
}

func (o *Options) deriveDefaults(gate node.GateConfig) {
	o.Advertise = cmp.Or(o.Advertise, o.Listen)
	if host, port, err := net.SplitHostPort(o.Gate.Listen); err == nil {
		if host == "" || net.ParseIP(host).IsUnspecified() {
			host, _, _ = net.SplitHostPort(o.Advertise)
		}
		o.Gate.Advertise = cmp.Or(o.Gate.Advertise, net.JoinHostPort(host, port))
		if len(o.Instances) == 1 {
			o.Gate.Group = cmp.Or(o.Gate.Group, o.Instances[0].Group)
			if adapter.IsInferencePreset(o.Instances[0].Kind) && len(o.Gate.Routes) == 0 {
				o.Gate.Resume = cmp.Or(o.Gate.Resume, string(gate.InferenceResume))
				o.Gate.Protect = new(gate.Protect || gate.ProtectInference)
			}
		}
		o.Gate.Group = cmp.Or(o.Gate.Group, hastate.DefaultGroup)
	}
	if b := &o.Backup; b.To != "" {
		b.Every = cmp.Or(b.Every, autobackup.DefaultEvery)
		b.Timeout = cmp.Or(b.Timeout, autobackup.DefaultTimeout)
		if b.MaxAge == 0 {
			b.Keep = cmp.Or(b.Keep, autobackup.DefaultKeep)
		}
	}
}

func (in *Instance) deriveDefaults() {
	in.Group = cmp.Or(in.Group, hastate.DefaultGroup)
	in.Standby = cmp.Or(in.Standby, string(adapter.StandbyHot))
	in.Interval = cmp.Or(in.Interval, adapter.DefaultInterval)
	in.FailAfter = cmp.Or(in.FailAfter, adapter.DefaultFailAfter)
	isPlain := in.Kind == adapter.KindHTTP || in.Kind == adapter.KindTCP
	blind := isOn(in.Canary.Blind)
	onlyProbed := isPlain && in.Stall == Stall{} && !blind && in.Canary == Canary{Blind: in.Canary.Blind}
	if in.Kind == adapter.KindGRPC || onlyProbed {
		in.Timeout = cmp.Or(in.Timeout, adapter.DefaultTimeout)
		return
	}
	l := tracker.Limits{
		Decode: in.Stall.Decode, Prefill: in.Stall.Prefill, Idle: in.Stall.Idle,
		Canaries: in.Canary.Failures, CanaryEvery: in.Canary.Interval, Blind: blind || in.Canary.Path != "",
	}.WithDefaults()
	in.Timeout = cmp.Or(in.Timeout, adapter.DefaultPresetTimeout)
	in.Stall = Stall{l.Decode, l.Prefill, l.Idle}
	in.Canary.Interval = l.CanaryEvery
	in.Canary.Failures = l.Canaries
	in.Canary.Blind = new(l.Blind)
}

var urlUser, urlQuery = regexp.MustCompile(`://[^/?]*@`), regexp.MustCompile(`(://[^?]*\?).*`)

// redactURLs hides the credentials and query of every URL below n.
func redactURLs(n *yaml.Node) {
	n.Value = urlQuery.ReplaceAllString(urlUser.ReplaceAllString(n.Value, "://"+redacted+"@"), "${1}"+redacted)
	for _, child := range n.Content {
		redactURLs(child)
	}
}
