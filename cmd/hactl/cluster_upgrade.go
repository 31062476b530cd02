// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) clusterCmd() *cobra.Command {
	var yes, dryRun bool
	upgrade := &cobra.Command{
		Use: "upgrade", Short: "Raise the cluster's feature level after all nodes are upgraded",
		Long: `Raise the cluster's feature level to the highest that its nodes support. Every
member, voter or replica, must be upgraded.

A cluster raises itself to the highest level of the last release, so that it can
still roll back. Any level above that needs this command, which says which member
is in the way.

The level cannot be lowered: releases that lack it cannot join the cluster or open
its data directories. Running the command again changes nothing.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.upgradeCluster(cmd, yes, dryRun) },
	}
	upgrade.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	upgrade.Flags().BoolVar(&dryRun, "dry-run", false, "check the members, but change nothing")
	return noun("cluster", "Manage the cluster as a whole", upgrade)
}

func (a *app) upgradeCluster(cmd *cobra.Command, yes, dryRun bool) error {
	resp, err := a.callUpgrade(cmd, &pb.UpgradeClusterRequest{DryRun: dryRun || !yes})
	if err != nil {
		return err
	}
	from := resp.GetPreviousLevel()
	to := resp.GetLevel()
	if !yes && !dryRun && from < to {
		question := fmt.Sprintf("raise the feature level from %d to %d? There is no way back: "+
			"older releases can no longer run in this cluster",
			from, to)
		if err := a.confirm(false, question); err != nil {
			return err
		}
		if resp, err = a.callUpgrade(cmd, &pb.UpgradeClusterRequest{Level: to}); err != nil {
			return err
		}
		from = resp.GetPreviousLevel()
	}
	resp.DryRun = dryRun
	return a.print(resp, func(t table) {
		switch {
		case from == to:
			t.line("the cluster is already at feature level %d", to)
		case dryRun:
			t.line("all members support feature level %d; the cluster is at level %d. Nothing was changed. "+
				"An upgrade cannot be undone",
				to, from)
		default:
			t.line(
				"raised the feature level from %d to %d; nodes can no longer be rolled back to a release that lacks it",
				from, to,
			)
		}
	})
}

func (a *app) callUpgrade(cmd *cobra.Command, req *pb.UpgradeClusterRequest) (*pb.UpgradeClusterResponse, error) {
	return call(a, cmd, client.Repeatable, client.DefaultTimeout,
		unary(pb.NewFeatureServiceClient, pb.FeatureServiceClient.UpgradeCluster, req))
}

// featureLines shows the cluster's feature level, the level that each member supports, and whether
// an upgrade is possible.
func featureLines(t table, resp *pb.StatusResponse) {
	levels := resp.GetFeatureLevels()
	if levels.GetCluster() == 0 { // the node has not joined yet
		return
	}
	var supported []string
	for _, m := range resp.GetMembers() {
		level := "unknown"
		if n, ok := levels.GetMembers()[m.GetNodeId()]; ok {
			level = fmt.Sprint(n)
		}
		supported = append(supported, m.GetNodeId()+"="+level)
	}
	if t.wide || !describe.IsFleet(resp) {
		t.line("feature level: %d (supported: %s)", levels.GetCluster(), strings.Join(supported, ", "))
	}
	if levels.GetAvailable() > 0 {
		t.line("hint: all members support feature level %d: "+
			"when you no longer need to roll back, run 'hactl cluster upgrade'",
			levels.GetAvailable())
	}
}
