// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/fleet/install"
	"github.com/hastate/hastate/internal/hanode/config"
)

func newInstallCommand() *cobra.Command {
	var force install.Force
	var upgrade, remove bool
	var restart string
	cmd := &cobra.Command{
		Use:   "install DIR | --upgrade | --remove | --restart UNIT",
		Short: "Install a host's directory from 'hactl init', and start its nodes",
		Long: `Check DIR as the service's user and in its sandbox, and copy its files to /etc/hanode. Then start
or reload the host's nodes, one at a time: hanode.service, and a hanode@NAME.service for each
model server in DIR. The nodes of servers that are no longer in DIR stop and leave the cluster.
It needs root and the hastate package.

It returns when the model servers are up, however long that takes. If a server exits instead,
it prints the server's last lines, restores the previous configuration, and exits with 1.
After Ctrl-C, all that continues in hanode-install.service.

A node gets access to GPUs, to the backup directory, and to the cache directories that its
node.env names. If DIR has a keepalived.conf, keepalived is configured and started too.`,
		Args: func(_ *cobra.Command, args []string) error {
			switch {
			case restart != "" && (upgrade || remove || len(args) > 0):
				return usageError{errors.New("--restart takes no directory, --upgrade or --remove")}
			case restart != "":
			case upgrade && remove, (upgrade || remove) && len(args) > 0:
				return usageError{errors.New("install takes only one of a directory, --upgrade and --remove")}
			case !upgrade && !remove && (len(args) != 1 || args[0] == ""):
				return usageError{fmt.Errorf("install takes one directory, got %q", args)}
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if os.Geteuid() != 0 {
				return errors.New("install needs root: run it with sudo")
			}
			switch {
			case restart != "":
				return install.Restart(cmd.Context(), restart, force, cmd.OutOrStdout())
			case remove:
				return install.Remove(cmd.Context(), force.Files, cmd.OutOrStdout())
			case upgrade:
				return install.Upgrade(cmd.Context(), force, cmd.OutOrStdout())
			}
			plan, err := install.NewPlan(cmd.Context(), args[0], checkOptions, cmd.ErrOrStderr())
			if err != nil {
				return err
			}
			return plan.Install(cmd.Context(), force, cmd.OutOrStdout(), cmd.ErrOrStderr())
		},
	}
	cmd.Flags().BoolVar(&force.Restart, "force-restart", false,
		"restart a working model server even if its check fails, or it is the last with the required version")
	cmd.Flags().BoolVar(&force.Files, "force", false,
		"replace installed files that differ; with --remove, accept that one more failure loses the quorum")
	cmd.Flags().BoolVar(&upgrade, "upgrade", false,
		"reload the host's running nodes one at a time, to switch them to the installed binary")
	cmd.Flags().
		StringVar(&restart, "restart", "", "restart this `unit`, such as hanode@chat-1, and wait for its model server")
	cmd.Flags().BoolVar(&remove, "remove", false, "stop the host's nodes, and remove them from the cluster")
	return cmd
}

// newInstallCheckCommand is the part of "hanode install" that runs in a copy of the service.
func newInstallCheckCommand() *cobra.Command {
	return withOptions(
		&cobra.Command{Use: "install-check", Hidden: true},
		func(cmd *cobra.Command, o config.Options) error {
			return errors.Join(checkOptions(cmd.Context(), o, cmd.ErrOrStderr()),
				install.CheckAccess(cmd.Context(), o, cmd.ErrOrStderr()))
		},
	)
}

// newInstallApplyCommand is what hanode-install.service runs.
func newInstallApplyCommand() *cobra.Command {
	return &cobra.Command{
		Use: "install-apply DIR", Hidden: true, Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return install.Apply(cmd.Context(), args[0], cmd.OutOrStdout())
		},
	}
}

// newInstallDrainCommand is what "hactl host drain" runs on the host.
func newInstallDrainCommand() *cobra.Command {
	var timeout time.Duration
	cmd := &cobra.Command{
		Use: "install-drain", Hidden: true, Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return install.Drain(cmd.Context(), timeout, cmd.OutOrStdout())
		},
	}
	cmd.Flags().DurationVar(&timeout, "timeout", 0, "how long to wait for requests and jobs")
	return cmd
}

// newInstallResumeCommand is what "hactl host resume" runs on the host.
func newInstallResumeCommand() *cobra.Command {
	var timeout time.Duration
	var force bool
	cmd := &cobra.Command{
		Use: "install-resume", Hidden: true, Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return install.Resume(cmd.Context(), timeout, force, cmd.OutOrStdout())
		},
	}
	cmd.Flags().DurationVar(&timeout, "timeout", time.Hour, "how long the servers may take to start")
	cmd.Flags().BoolVar(&force, "force", false, "leave the servers running even if they fail")
	return cmd
}
