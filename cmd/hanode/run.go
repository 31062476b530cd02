// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/process/priority"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/storage/logstore"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func newRunCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "run [flags] [-- COMMAND [ARGS]]",
		Short: "Run a node",
		Long: `Run a node until SIGINT, SIGTERM or SIGHUP. It then hands over the primary role and
Raft leadership, lets its gate's requests finish, and exits. A second signal exits
immediately. The node remains a cluster member until 'hactl member remove'.

A node with an empty data directory joins the cluster that it finds through --join
as a replica, and becomes a voter when it has caught up, unless --replica is given.
--bootstrap-expect applies only while there is no cluster. Remove voters that are
permanently gone: they still count toward the quorum size.

With a COMMAND, the node runs the model server as a foreground child process. It
restarts the server when it exits, kills its process tree if it cannot be fenced
otherwise, and never leaves it running. Such a server needs no demote hook. With
systemd, use KillMode=mixed. For example:

  hanode run -c hanode.yaml --instance-kind vllm \
    --instance-target http://127.0.0.1:8000 \
    --instance-address 10.0.0.5:8000 -- vllm serve MODEL

COMMAND may be 'docker run' or 'podman run' if the node has a gate. The node then
removes the container whenever it would kill the server.

{name}, {version} and {digest} in the arguments are replaced with the group's desired
model, so that 'hactl rollout start' can change it:

  hanode run ... --instance-version llama:v7 -- \
    vllm serve /models/{name}/{version} --served-model-name llama

Every flag can also be set as the environment variable HANODE_<FLAG>, or in the file
given with --config. 'hanode config' prints a sample file, and 'hanode config check'
validates one. Durations are written as 30s or 7d, sizes as 64MiB or 512MB.
If there is a node.env next to that file, the node and its server get its variables.`,
	}
	withOptions(cmd, func(cmd *cobra.Command, o options) error {
		return runNode(cmd.Context(), o, cmd.OutOrStdout(), cmd.ErrOrStderr())
	})
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if file, _ := cmd.Flags().GetString("config"); file != "" && reloaderOf(cmd.Context()).previous.Options == nil {
			reloaderOf(cmd.Context()).environ = os.Environ()
			defer applyEnvFile(filepath.Join(filepath.Dir(file), envFile), cmd.ErrOrStderr())()
		}
		return run(cmd, args)
	}
	return cmd
}

// withOptions gives cmd the flags and arguments that describe a node, and makes it call run with
// the merged options.
func withOptions(cmd *cobra.Command, run func(*cobra.Command, options) error) *cobra.Command {
	var file string
	bound := defaultOptions()
	in := instanceOptions{}
	cmd.Args = commandArgs
	cmd.RunE = func(cmd *cobra.Command, command []string) error {
		if o := reloaderOf(cmd.Context()).previous.Options; o != nil {
			return run(cmd, *o)
		}
		for _, line := range unknownVariables(os.Environ(), cmd.Flags()) {
			fmt.Fprintln(cmd.ErrOrStderr(), "hanode:", line)
		}
		o, err := loadOptions(file, os.LookupEnv, cmd.Flags())
		if err != nil {
			return usageError{err}
		}
		if len(command) > 0 {
			o.Child.Command = command
		}
		return run(cmd, o.normalized())
	}
	cmd.Flags().StringVarP(&file, "config", "c", os.Getenv("HANODE_CONFIG"), "config file, YAML")
	bindFlags(cmd.Flags(), &bound, &in)
	return cmd
}

func newConfigCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "config", Short: "Print a commented sample configuration", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := cmd.OutOrStdout().Write(sample)
			return err
		},
	}
	cmd.AddCommand(newConfigCheckCommand())
	return cmd
}

// prepare builds and validates the node's configuration. The server is nil if hanode starts none.
func prepare(o options, stderr io.Writer) (node.Config, *server, error) {
	if o.Nice < -20 || o.Nice > 19 {
		return node.Config{}, nil, fmt.Errorf("nice %d must be between -20 and 19", o.Nice)
	}
	cfg, err := nodeConfig(o, stderr)
	if err != nil {
		return cfg, nil, err
	}
	server, err := newServer(o, &cfg)
	if err != nil {
		return cfg, nil, err
	}
	if err := cfg.Validate(); err != nil {
		if server != nil {
			err = errors.Join(err, server.close())
		}
		return cfg, nil, err
	}
	if o.Gate.unused() {
		cfg.Logger.Warn("the gate's warm, fallback, client, protect and route settings have no effect on this node: " +
			"it has no gate without --gate-listen")
	}
	return cfg, server, nil
}

// runNode opens a node and serves until ctx ends or the node fails.
func runNode(ctx context.Context, o options, stdout, stderr io.Writer) error {
	r := reloaderOf(ctx)
	defer r.Close()
	if r.previous.CheckOnly {
		return r.check(ctx, o)
	}
	cfg, server, err := prepare(o, stderr)
	if err != nil {
		return usageError{err}
	}
	if err := checkHookWords(o); err != nil {
		return err
	}
	if err := priority.Raise(o.Nice); err != nil {
		cfg.Logger.Info("cannot raise CPU priority; this node may lose a lease when all cores are busy: "+
			"grant CAP_SYS_NICE, or start it with a lower nice value",
			"error", err)
	}
	defer priority.ThrottleSysmon()()
	traces, err := openTraces(ctx, &cfg)
	if err != nil {
		return usageError{err}
	}
	defer traces.close()
	faults, err := installFaults(&cfg)
	if err != nil {
		return usageError{err}
	}
	cfg.Bind = r.bind
	r.log = cfg.Logger
	r.options = o
	n, err := node.Open(cfg)
	if err != nil {
		return errors.Join(err, faults.Close())
	}
	// To open the log takes memory of the size of a segment, once. The collector would keep
	// it for minutes, and let as much garbage gather again.
	debug.FreeOSMemory()
	fmt.Fprintf(stdout, "hanode %s is up: gRPC %s, HTTP %s, data %s\n",
		cfg.NodeID, n.Address(), cmp.Or(n.HTTPAddress(), "none"), cfg.DataDir)
	if api := n.APIAddress(); api != "" {
		fmt.Fprintf(stdout, "the HTTP/JSON API is at %s\n", api)
	}
	if gate := n.GateAddress(); gate != "" {
		fmt.Fprintf(stdout, "clients of the model servers: %s\n", gate)
	}
	if err := r.takeOver(server); err != nil {
		return errors.Join(err, n.Close(), faults.Close())
	}
	notifyReady(cfg.Logger)
	running, stopWatching := r.watch(ctx, n)
	stopWatchdog := feedWatchdog(r.PID(), func() { n.Leader() }) // what /livez does: it needs no disk and no quorum
	stopEarly := context.AfterFunc(running, stopWatchdog)
	err = serve(running, n, server, r)
	stopEarly()
	stopWatchdog()
	stopWatching()
	if err == nil && errors.Is(context.Cause(running), node.ErrReload) {
		return errors.Join(faults.Close(), r.replace(ctx, n))
	}
	var stalled *node.StalledError
	if errors.As(err, &stalled) {
		// Close would wait for the call that hangs.
		return errors.Join(err, faults.Close())
	}
	return errors.Join(err, n.Close(), faults.Close())
}

// nodeConfig turns what people wrote into what the node takes.
func nodeConfig(o options, logTo io.Writer) (node.Config, error) {
	profile, err := election.ProfileByName(o.Profile)
	if err != nil {
		return node.Config{}, err
	}
	logger, err := newLogger(o.Log, o.NodeID, logTo)
	if err != nil {
		return node.Config{}, err
	}
	if _, err := os.Stat(o.DataDir); err != nil && strings.HasPrefix(o.DataDir, "~/") {
		return node.Config{}, fmt.Errorf(
			"data directory %q starts with ~, which only a shell expands: write the full path",
			o.DataDir,
		)
	}
	secure, err := openTLS(o)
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
		Backup:        node.BackupConfig(o.Backup),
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
		if in.Address == "" && o.Gate.Listen != "" && in.Kind != instance.KindGRPC {
			in.Address = addressOf(in.Target)
		}
		cfg.Instances = append(cfg.Instances, node.InstanceConfig{
			Group:       in.Group,
			Address:     in.Address,
			GRPCAddress: in.GRPC,
			Version:     modelVersion(in.Version),
			Capacity:    in.Capacity,
			Weight:      in.Weight,
			Tags: &pb.InstanceTags{
				NoFailover: in.Tags.NoFailover,
				Priority:   in.Tags.Priority,
				Zone:       in.Tags.Zone,
			},
			Attach: instance.Config{
				Kind:       in.Kind,
				Target:     in.Target,
				Interval:   in.Interval,
				Timeout:    in.Timeout,
				FailAfter:  in.FailAfter,
				Hooks:      instance.Hooks{Promote: in.Promote, Demote: in.Demote},
				Fence:      instance.Fence(in.Fence),
				Standby:    instance.Standby(in.Standby),
				Model:      in.Model,
				Metrics:    in.Metrics,
				CAFile:     in.CA,
				ServerName: in.Name,
				KeyFile:    in.KeyFile,
				Stall:      instance.Stall{Decode: in.Stall.Decode, Prefill: in.Stall.Prefill, Idle: in.Stall.Idle},
				Canary: instance.Canary{
					Interval: in.Canary.Interval,
					Failures: in.Canary.Failures,
					Blind:    in.Canary.Blind,
				},
				Logger: logger,
			},
		})
	}
	return cfg, nil
}

// addressOf is the host and port of a URL or address, empty if it has none.
func addressOf(target string) string {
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

func newLogger(o logOptions, nodeID string, w io.Writer) (*slog.Logger, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(o.Level)); err != nil {
		return nil, fmt.Errorf("log level %q is not known: use debug, info, warn or error", o.Level)
	}
	opts := &slog.HandlerOptions{Level: level}
	switch o.Format {
	case "text":
		return slog.New(slog.NewTextHandler(w, opts)).With("node", nodeID), nil
	case "json":
		return slog.New(slog.NewJSONHandler(w, opts)).With("node", nodeID), nil
	}
	return nil, fmt.Errorf("log format %q is not known: use text or json", o.Format)
}

// openTLS reads the files for mutual TLS; nil: there are none.
func openTLS(all options) (*node.Certificate, error) {
	o := all.TLS
	if o == (tlsOptions{}) {
		return nil, nil //nolint:nilnil // plaintext is no error here
	}
	if o.Cert == "" || o.Key == "" || o.CA == "" {
		return nil, errors.New("tls needs all of cert, key and ca")
	}
	return node.OpenCertificate(node.CertificateFiles{Cert: o.Cert, Key: o.Key, CA: o.CA},
		func(leaf *x509.Certificate) error { return checkNames(leaf, all) })
}

// checkNames refuses a certificate that the others would refuse: nodes are known
// by their id, and are found by their address.
func checkNames(leaf *x509.Certificate, o options) error {
	if err := auth.CheckNodeRole(leaf); err != nil {
		return fmt.Errorf("tls certificate %s cannot be used by a node: %w", o.TLS.Cert, err)
	}
	address := o.Advertise
	if address == "" {
		address = o.Listen
	}
	names := []string{o.NodeID}
	// Config.Validate has the better error for a URL or a wildcard address.
	host, _, err := net.SplitHostPort(address)
	if err == nil && host != "" && input.RefuseURL(address) == nil && !net.ParseIP(host).IsUnspecified() {
		names = append(names, host)
	}
	for _, name := range names {
		if name == "" {
			continue // it is missing, and that is said elsewhere
		}
		if err := leaf.VerifyHostname(name); err != nil {
			return fmt.Errorf("tls certificate %s is not valid for the name %q: "+
				"issue one for the names %s (subject alternative names)",
				o.TLS.Cert, name, strings.Join(names, " and "))
		}
	}
	return nil
}
