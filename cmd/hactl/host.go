// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/fleet/apply"
)

func (a *app) hostCmd() *cobra.Command {
	return noun(
		"host",
		"Take a fleet's hosts out of service for maintenance, over ssh",
		a.drainCmd(),
		a.resumeHostCmd(),
	)
}

func (a *app) drainCmd() *cobra.Command {
	var f hostFlags
	cmd := &cobra.Command{
		Use:   "drain HOST",
		Short: "Stop a host's model servers without failing a request, and keep them stopped",
		Long: `Start spares on the other hosts, move the requests away, and wait for those that cannot move
and for open jobs. Then stop the host's model servers, and return when their GPUs are free.
They stay stopped through reboots and 'hactl apply', until 'hactl host resume'.

It refuses if the quorum or a model needs the host. Other drained hosts count as down.`,
		Example: "  hactl host drain 10.0.0.1 && ssh 10.0.0.1 sudo reboot\n  hactl host resume 10.0.0.1",
		Args:    exactly(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeHost(cmd.Context(), f, args[0], apply.Drain, "drained")
		},
	}
	cmd.Flags().StringVar(&f.dir, "dir", "", fleetDirUsage)
	cmd.Flags().DurationVar(&f.wait, "wait", 10*time.Minute, "how long to wait for running requests and open jobs")
	cmd.Flags().BoolVar(&f.Force, "force", false,
		"drain even if the quorum or a model needs the host; only mark a host that is unreachable")
	return cmd
}

func (a *app) resumeHostCmd() *cobra.Command {
	var f hostFlags
	cmd := &cobra.Command{
		Use:   "resume HOST",
		Short: "Start a drained host's model servers, and check that they work as before",
		Long: `Wait until the host is up, start its model servers, and return when they take requests.
If a server does not start, fails its check, or takes over three times as long for a canary as
before the drain, the host stays drained, and the exit code is 1.`,
		Example: "  hactl host resume 10.0.0.1",
		Args:    exactly(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeHost(cmd.Context(), f, args[0], apply.Resume, "resumed")
		},
	}
	cmd.Flags().StringVar(&f.dir, "dir", "", fleetDirUsage)
	cmd.Flags().DurationVar(&f.wait, "wait", time.Hour, "how long the host may take to boot and to load its models")
	cmd.Flags().BoolVar(&f.Force, "force", false, "end the drain even if a server fails or is slow")
	return cmd
}

type hostFlags struct {
	applyFlags
	wait time.Duration
}

// changeHost drains or resumes a host. outcome is the word for its state afterward.
func (a *app) changeHost(
	ctx context.Context,
	f hostFlags,
	host string,
	change func(context.Context, apply.Options, string, time.Duration) error,
	outcome string,
) error {
	if f.wait < 0 {
		return usagef("--wait %v is negative", f.wait)
	}
	o, err := a.fleetOptions(ctx, f.applyFlags, apply.ToRead)
	if err != nil {
		return err
	}
	if err := change(ctx, o, host, f.wait); err != nil {
		return err
	}
	return a.printValue(map[string]string{outcome: host}, func(t table) { t.line("%s is %s.", host, outcome) })
}
