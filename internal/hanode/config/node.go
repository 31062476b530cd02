// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"os"
	"strings"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/status/advice"
	"github.com/hastate/hastate/internal/storage/logstore"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// NodeConfig turns what people wrote into what the node takes.
func NodeConfig(o Options, logTo io.Writer) (node.Config, error) {
	o, err := o.withPassedSecrets()
	if err != nil {
		return node.Config{}, err
	}
	profile, err := election.ProfileByName(o.Profile)
	if err != nil {
		return node.Config{}, err
	}
	logger, err := newLogger(o, logTo)
	if err != nil {
		return node.Config{}, err
	}
	if _, err := os.Stat(o.DataDir); err != nil && strings.HasPrefix(o.DataDir, "~/") {
		return node.Config{}, fmt.Errorf(
			"data directory %q starts with ~, which only a shell expands: write the full path",
			o.DataDir,
		)
	}
	secure, err := OpenTLS(o)
	if err != nil {
		return node.Config{}, err
	}
	gate, err := o.Gate.config()
	if err != nil {
		return node.Config{}, err
	}
	cfg := node.Config{
		NodeID:           o.NodeID,
		DataDir:          o.DataDir,
		Listen:           o.Listen,
		Advertise:        o.Advertise,
		HTTPListen:       o.HTTPListen,
		APIListen:        o.APIListen,
		PProf:            o.PProf,
		Gate:             gate,
		BootstrapExpect:  o.BootstrapExpect,
		Join:             o.Join,
		Replica:          o.Replica,
		DeadVoterTimeout: o.DeadVoterTimeout,
		Profile:          profile,
		Restore:          node.RestoreConfig(o.Restore),
		AllowPlaintext:   o.AllowPlaintext,
		Snapshot: node.SnapshotPolicy{
			Interval:  o.Snapshot.Interval,
			Threshold: o.Snapshot.Threshold,
			Trailing:  o.Snapshot.Trailing,
			LogBytes:  o.Snapshot.LogBytes,
		},
		LogStore:      logstore.Kind(o.LogStore),
		Backup:        o.Backup.config(),
		S3:            node.S3Config(o.S3),
		Version:       build.Version(),
		FleetRevision: o.FleetRevision,
		Logger:        logger,
	}
	if secure != nil {
		cfg.ServerTLS = secure.Mutual()
		cfg.ClientTLS = secure.Mutual()
		cfg.Certificates = append(cfg.Certificates, secure)
	}
	if gate.Certificate != nil {
		cfg.Certificates = append(cfg.Certificates, gate.Certificate)
	}
	for _, in := range o.Instances {
		if in.Address == "" && o.Gate.Listen != "" && in.Kind != adapter.KindGRPC {
			in.Address = AddressOf(in.Target)
		}
		cfg.Instances = append(cfg.Instances, node.InstanceConfig{
			Group:       in.Group,
			Address:     in.Address,
			GRPCAddress: in.GRPC,
			Version:     modelVersion(in.Version),
			Variant:     in.Variant,
			Capacity:    in.Capacity,
			Weight:      in.Weight,
			Tags: &pb.InstanceTags{
				NoFailover: in.Tags.NoFailover,
				Priority:   in.Tags.Priority,
				Zone:       in.Tags.Zone,
			},
			Attach: adapter.Config{
				Kind:       in.Kind,
				Target:     in.Target,
				Interval:   in.Interval,
				Timeout:    in.Timeout,
				FailAfter:  in.FailAfter,
				Hooks:      adapter.Hooks{Promote: in.Promote, Demote: in.Demote},
				Fence:      adapter.Fence(in.Fence),
				Standby:    adapter.Standby(in.Standby),
				Model:      in.Model,
				Metrics:    in.Metrics,
				CAFile:     in.CA,
				ServerName: in.Name,
				KeyFile:    in.KeyFile,
				Stall:      adapter.Stall{Decode: in.Stall.Decode, Prefill: in.Stall.Prefill, Idle: in.Stall.Idle},
				Canary:     o.canaryOf(in),
				Logger:     logger,
			},
		})
	}
	o.setGateDefaults(&cfg)
	return cfg, nil
}

func (b Backup) config() node.BackupConfig {
	return node.BackupConfig{
		To:         b.To,
		Every:      b.Every,
		Keep:       b.Keep,
		MaxAge:     b.MaxAge,
		Timeout:    b.Timeout,
		Recipients: b.Recipients,
	}
}

func (o Options) canaryOf(in Instance) adapter.Canary {
	return adapter.Canary{
		Interval: in.Canary.Interval,
		Failures: in.Canary.Failures,
		Blind:    o.sendsBlindCanaries(in),
		Path:     in.Canary.Path,
		Body:     in.Canary.Body,
	}
}

// AddressOf is the host and port of a URL or address, empty if it has none.
func AddressOf(target string) string {
	if strings.Contains(target, "://") {
		u, err := url.Parse(target)
		if err != nil || u.Port() == "" {
			return ""
		}
		return u.Host
	}
	if _, _, err := net.SplitHostPort(target); err != nil {
		return ""
	}
	return target
}

// modelVersion reads NAME:VERSION; nil: it is empty. What is missing of it is found when the node's
// configuration is checked.
func modelVersion(text string) *pb.ModelRef {
	if text == "" {
		return nil
	}
	name, version, _ := strings.Cut(text, ":")
	return &pb.ModelRef{Name: name, Version: version}
}

func newLogger(o Options, w io.Writer) (*slog.Logger, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(o.Log.Level)); err != nil {
		return nil, fmt.Errorf("log level %q is not known: use debug, info, warn or error", o.Log.Level)
	}
	opts := &slog.HandlerOptions{Level: level}
	if o.InFleet() {
		opts.ReplaceAttr = adviseInLog
	}
	switch o.Log.Format {
	case "text":
		return slog.New(slog.NewTextHandler(w, opts)).With("node", o.NodeID), nil
	case "json":
		return slog.New(slog.NewJSONHandler(w, opts)).With("node", o.NodeID), nil
	}
	return nil, fmt.Errorf("log format %q is not known: use text or json", o.Log.Format)
}

// adviseInLog puts the keys of fleet.yaml in place of the flags that a log line mentions.
func adviseInLog(_ []string, attr slog.Attr) slog.Attr {
	mayAdvise := attr.Key == slog.MessageKey || attr.Key == "error" || attr.Key == "reason"
	if mayAdvise && advice.MentionsFlag(attr.Value.String()) {
		attr.Value = slog.StringValue(advice.ForFleet(attr.Value.String()))
	}
	return attr
}
