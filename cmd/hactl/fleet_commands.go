// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/fleet/apply"
)

const fleetDirUsage = "`directory` with fleet.yaml (default: that of the context)"

func (a *app) restartCmd() *cobra.Command {
	var f applyFlags
	cmd := &cobra.Command{
		Use:   "restart MODEL",
		Short: "Restart a model's servers one at a time, over ssh",
		Long: `Restart the servers of a model in fleet.yaml, as for new weights or a new server program
at the same path. Each one stops only while another can take its requests. If one does
not come back, the others are left running. The model's version stays the same.`,
		Example:           "  hactl restart chat",
		Args:              exactly(1),
		ValidArgsFunction: a.completeGroups,
		RunE: func(cmd *cobra.Command, args []string) error {
			o, err := a.fleetOptions(cmd.Context(), f, apply.ToOperate)
			if err != nil {
				return err
			}
			confirm := func(question string) error { return a.confirm(f.yes, question) }
			if err := apply.Restart(cmd.Context(), o, args[0], confirm); err != nil {
				return err
			}
			return a.printValue(map[string]string{"restarted": args[0]}, func(t table) {
				t.line("The servers of %s have restarted.", args[0])
			})
		},
	}
	cmd.Flags().StringVar(&f.dir, "dir", "", fleetDirUsage)
	cmd.Flags().BoolVar(&f.yes, "yes", false, "do not prompt before interrupting a model with one server")
	cmd.Flags().BoolVar(&f.Force, "force", false, "skip unreachable hosts, and restart even the last ready server")
	return cmd
}

func (a *app) logsCmd() *cobra.Command {
	var f applyFlags
	var query apply.LogQuery
	cmd := &cobra.Command{
		Use:   "logs [MODEL | HOST | SERVER]",
		Short: "Show the logs of a fleet's model servers and their nodes, over ssh",
		Long: `Show the logs of a model, a host or a server, or without a name of all nodes.
On one of the fleet's hosts, 'sudo hactl logs' needs no directory, and shows that host's.`,
		Example: "  hactl logs chat\n  hactl logs 10.0.0.1-chat-gpu0 --follow",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if query.Lines < 0 {
				return usagef("--lines %d is negative", query.Lines)
			}
			o, err := a.hostOptions(cmd.Context(), f, apply.ToReadLogs)
			if err != nil {
				return err
			}
			query.Name = strings.Join(args, "")
			o.Progress = func(line string) { _, _ = fmt.Fprintln(a.out, line) }
			return apply.Logs(cmd.Context(), o, query)
		},
	}
	cmd.Flags().StringVar(&f.dir, "dir", "", fleetDirUsage)
	cmd.Flags().IntVarP(&query.Lines, "lines", "n", 100, "how many of each log's last lines to show")
	cmd.Flags().BoolVarP(&query.Follow, "follow", "f", false, "keep showing new lines")
	return cmd
}

func (a *app) resetCmd() *cobra.Command {
	var f applyFlags
	cmd := &cobra.Command{
		Use:   "reset --dir DIR",
		Short: "Take hastate and the cluster's data off a fleet's hosts, over ssh",
		Long: `Stop all models, remove the package, and delete the nodes' configuration and data from
the hosts in DIR/fleet.yaml. It first says what will be lost, and asks. Weights, caches,
backups and DIR stay, and 'hactl apply' can start a new cluster from DIR.`,
		Example: "  hactl snapshot save state.hasnap && hactl reset --dir prod",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o, err := a.applyOptions(cmd.Context(), f, apply.ToRead)
			if err != nil {
				return err
			}
			confirm := func(question string) error { return a.confirm(f.yes, question) }
			if err := apply.Reset(cmd.Context(), o, confirm); err != nil {
				return err
			}
			return a.printValue(
				map[string]string{"reset": f.dir},
				func(t table) { t.line("The fleet of %s is removed.", f.dir) },
			)
		},
	}
	cmd.Flags().StringVar(&f.dir, "dir", "", "`directory` with fleet.yaml")
	cmd.Flags().BoolVar(&f.yes, "yes", false, "do not prompt for confirmation")
	cmd.Flags().BoolVar(&f.Force, "force", false, "leave unreachable hosts as they are")
	return cmd
}
