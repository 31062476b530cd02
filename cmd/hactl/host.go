// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/fleet/apply"
)

const (
	// maxReasonBytes limits a drain's reason, which status shows.
	maxReasonBytes = 128

	defaultDrainWait  = 10 * time.Minute
	defaultResumeWait = time.Hour
	drainWaitUsage    = "how long to wait for running requests and open jobs"
	resumeWaitUsage   = "how long the host may take to boot and to load its models"
	reasonUsage       = "`text` that tells other operators why the host is drained"
	takeOverUsage     = "go on even if another operator has drained the host"
)

type hostFlags struct {
	applyFlags
	apply.Maintenance
}

// register adds the flags that all host commands have.
func (f *hostFlags) register(flags *pflag.FlagSet) {
	flags.StringVar(&f.dir, "dir", "", fleetDirUsage)
	flags.StringVar(&f.operator, "operator", "", operatorUsage)
}

func (f *hostFlags) check() error {
	switch {
	case f.DrainTimeout < 0 || f.ResumeTimeout < 0:
		return usagef("the time to wait, %v, is negative", min(f.DrainTimeout, f.ResumeTimeout))
	case len(f.Reason) > maxReasonBytes:
		return usagef("--reason has %d bytes: use at most %d", len(f.Reason), maxReasonBytes)
	}
	return nil
}

func (a *app) hostCmd() *cobra.Command {
	return noun("host", "Drain, resume or reboot a fleet's hosts", a.drainCmd(), a.resumeHostCmd(), a.rebootCmd())
}

func (a *app) drainCmd() *cobra.Command {
	var f hostFlags
	cmd := &cobra.Command{
		Use:   "drain [HOST]",
		Short: "Stop a host's model servers without failing a request, and keep them stopped",
		Long: `Start spares on the other hosts, move the requests away, and wait for those that cannot move
and for open jobs. Then stop the host's model servers, and return when their GPUs are free.
They stay stopped through reboots and 'hactl apply', until you run 'hactl host resume'.

It refuses if the quorum or a model needs the host. Other drained hosts count as down.
On the host itself, run it with sudo and without HOST.`,
		Example: "  hactl host drain 10.0.0.1 --reason 'GPU 2 is being replaced'\n  sudo hactl host drain",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeHost(cmd.Context(), f, args, apply.Drain, "drained")
		},
	}
	f.register(cmd.Flags())
	cmd.Flags().StringVar(&f.Reason, "reason", "", reasonUsage)
	cmd.Flags().BoolVar(&f.TakeOver, "take-over", false, takeOverUsage)
	cmd.Flags().DurationVar(&f.DrainTimeout, "wait", defaultDrainWait, drainWaitUsage)
	cmd.Flags().BoolVar(&f.Force, "force", false,
		"drain even if the quorum or a model needs the host; only mark a host that is unreachable")
	return cmd
}

func (a *app) resumeHostCmd() *cobra.Command {
	var f hostFlags
	cmd := &cobra.Command{
		Use:   "resume [HOST]",
		Short: "Start a drained host's model servers, and check that they work as before",
		Long: `Wait until the host is up, start its model servers, and return when they take requests.
If a server does not start, fails its check, or takes over three times as long for a canary as
before the drain, the host stays drained, and the exit code is 1.
On the host itself, run it with sudo and without HOST.`,
		Example: "  hactl host resume 10.0.0.1",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeHost(cmd.Context(), f, args, apply.Resume, "resumed")
		},
	}
	f.register(cmd.Flags())
	cmd.Flags().BoolVar(&f.TakeOver, "take-over", false, takeOverUsage)
	cmd.Flags().DurationVar(&f.ResumeTimeout, "wait", defaultResumeWait, resumeWaitUsage)
	cmd.Flags().BoolVar(&f.Force, "force", false, "end the drain even if a server fails or is slow")
	return cmd
}

// changeHost drains or resumes a host. outcome is the word for its state afterward.
func (a *app) changeHost(
	ctx context.Context,
	f hostFlags,
	args []string,
	change func(context.Context, apply.Options, apply.Maintenance) (string, error),
	outcome string,
) error {
	if err := f.check(); err != nil {
		return err
	}
	o, err := a.hostOptions(ctx, f.applyFlags, apply.ToOperate)
	if err != nil {
		return err
	}
	f.Host = strings.Join(args, "")
	if f.Host == "" && !o.OnHost {
		return usagef("name the host, or run the command there with sudo")
	}
	host, err := change(ctx, o, f.Maintenance)
	if err != nil {
		return err
	}
	return a.printValue(map[string]string{outcome: host}, func(t table) { t.line("%s is %s.", host, outcome) })
}

func (a *app) rebootCmd() *cobra.Command {
	var f hostFlags
	var all bool
	cmd := &cobra.Command{
		Use:   "reboot HOST | --all",
		Short: "Drain, reboot and resume one host, or all in turn, without failing a request",
		Long: `For each host: check that the others can do without it, drain it, run the command of --run,
reboot it, and resume it. A host that is already drained is skipped. It stops at the first host
that cannot leave, whose command fails, or that does not come back well. That host stays drained.`,
		Example: "  hactl host reboot 10.0.0.1\n  hactl host reboot --all --run 'apt-get -y upgrade' --yes",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			f.Host = strings.Join(args, "")
			if all != (len(args) == 0) || !all && f.Host == "" {
				return usagef("name one host, or pass --all")
			}
			return a.reboot(cmd.Context(), f)
		},
	}
	f.register(cmd.Flags())
	cmd.Flags().BoolVar(&all, "all", false, "reboot every host, the witnesses too")
	cmd.Flags().
		StringVar(&f.Command, "run", "", "shell `command` to run as root on each drained host before its reboot")
	cmd.Flags().StringVar(&f.Reason, "reason", "", reasonUsage)
	cmd.Flags().DurationVar(&f.DrainTimeout, "drain-wait", defaultDrainWait, drainWaitUsage)
	cmd.Flags().DurationVar(&f.ResumeTimeout, "wait", defaultResumeWait, resumeWaitUsage)
	cmd.Flags().BoolVar(&f.yes, "yes", false, "do not prompt for confirmation")
	cmd.Flags().BoolVar(&f.Force, "force", false, "reboot a host even if the quorum or a model needs it")
	return cmd
}

func (a *app) reboot(ctx context.Context, f hostFlags) error {
	if err := f.check(); err != nil {
		return err
	}
	o, err := a.fleetOptions(ctx, f.applyFlags, apply.ToOperate)
	if err != nil {
		return err
	}
	confirm := func(question string) error { return a.confirm(f.yes, question) }
	result, err := apply.Reboot(ctx, o, f.Maintenance, confirm)
	if err != nil {
		return err
	}
	return a.printValue(result, func(t table) {
		for _, host := range result.Rebooted {
			t.line("%s is rebooted.", host)
		}
		for _, host := range result.Skipped {
			t.line("%s is drained, and was skipped.", host)
		}
	})
}
