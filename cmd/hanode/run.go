// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime/debug"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/base/priority"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/reload/reloader"
	"github.com/hastate/hastate/internal/security/confine"
	"github.com/hastate/hastate/node"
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
	withOptions(cmd, func(cmd *cobra.Command, o config.Options) error {
		return runNode(cmd.Context(), o, cmd.OutOrStdout(), cmd.ErrOrStderr())
	})
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		r := reloader.FromContext(cmd.Context())
		if file, _ := cmd.Flags().GetString("config"); file != "" && r.InheritedOptions() == nil {
			r.Environ = os.Environ()
			restore := config.ApplyEnvFile(filepath.Join(filepath.Dir(file), config.EnvFile), cmd.ErrOrStderr())
			defer restore()
		}
		return run(cmd, args)
	}
	return cmd
}

// withOptions gives cmd the flags and arguments that describe a node, and makes it call run with
// the merged options.
func withOptions(cmd *cobra.Command, run func(*cobra.Command, config.Options) error) *cobra.Command {
	var file string
	bound := config.Default()
	in := config.Instance{}
	cmd.Args = commandArgs
	cmd.RunE = func(cmd *cobra.Command, command []string) error {
		if o := reloader.FromContext(cmd.Context()).InheritedOptions(); o != nil {
			return run(cmd, *o)
		}
		for _, line := range unknownVariables(os.Environ(), cmd.Flags()) {
			fmt.Fprintln(cmd.ErrOrStderr(), "hanode:", line)
		}
		o, err := config.Load(file, os.LookupEnv, cmd.Flags())
		if err != nil {
			return usageError{err}
		}
		if len(command) > 0 {
			o.Child.Command = command
		}
		return o.Advise(run(cmd, o.Normalized()))
	}
	cmd.Flags().StringVarP(&file, "config", "c", os.Getenv("HANODE_CONFIG"), "config file, YAML")
	config.BindFlags(cmd.Flags(), &bound, &in)
	return cmd
}

func newConfigCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "config", Short: "Print a commented sample configuration", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := io.WriteString(cmd.OutOrStdout(), config.Sample())
			return err
		},
	}
	cmd.AddCommand(newConfigCheckCommand())
	return cmd
}

// prepare builds and validates the node's configuration. The server is nil if hanode starts none.
func prepare(o config.Options, stderr io.Writer) (node.Config, *server, error) {
	if err := o.ValidateNice(); err != nil {
		return node.Config{}, nil, err
	}
	cfg, err := config.NodeConfig(o, stderr)
	if err != nil {
		return cfg, nil, err
	}
	cfg.DebugConfig, err = config.ForBugReport(o)
	if err != nil {
		cfg.Logger.Warn("'hactl debug' will lack this node's configuration", "error", err)
	}
	server, err := newServer(o, &cfg)
	if err != nil {
		return cfg, nil, err
	}
	if err := errors.Join(cfg.Validate(), o.ValidateAccess()); err != nil {
		if server != nil {
			err = errors.Join(err, server.close())
		}
		return cfg, nil, err
	}
	if o.Gate.Unused() {
		cfg.Logger.Warn("the gate's warm, fallback, client, protect and route settings have no effect on this node: " +
			"it has no gate without --gate-listen")
	}
	return cfg, server, nil
}

// runNode opens a node and serves until ctx ends or the node fails.
func runNode(ctx context.Context, o config.Options, stdout, stderr io.Writer) error {
	r := reloader.FromContext(ctx)
	defer r.Close()
	if r.CheckOnly() {
		return checkReload(ctx, o, r)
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
	if names := o.SecretVariables(); len(names) > 0 {
		confine.HideProcess() // only now, because the priority is set in /proc/self
		cfg.Logger.Info("no model server gets these variables", "names", names)
	}
	traces, err := openTraces(ctx, &cfg)
	if err != nil {
		return usageError{err}
	}
	defer traces.close()
	faults, err := installFaults(&cfg)
	if err != nil {
		return usageError{err}
	}
	cfg.Bind = r.Bind
	cfg.ProblemDetails = r.Problems
	cfg.Warnings = r.Warnings
	r.Configure(o, cfg.Logger)
	ctx = r.ShareRunID(r.ShareLeases(r.ShareCounts(ctx)))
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
	if err := server.adopt(r); err != nil {
		return errors.Join(err, n.Close(), faults.Close())
	}
	notifyReady(cfg.Logger)
	running, stopWatching := r.Watch(ctx, n)
	stopWatchdog := feedWatchdog(r.Watchdog, func() { n.Leader() }) // what /livez does: it needs no disk and no quorum
	stopEarly := context.AfterFunc(running, stopWatchdog)
	err = serve(running, n, server, r)
	stopEarly()
	stopWatchdog()
	stopWatching()
	if err == nil && errors.Is(context.Cause(running), node.ErrReload) {
		return errors.Join(faults.Close(), r.Replace(ctx, n))
	}
	if _, ok := errors.AsType[*node.StalledError](err); ok {
		// Close would wait for the call that hangs.
		return errors.Join(err, faults.Close())
	}
	return errors.Join(err, n.Close(), faults.Close())
}
