// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) primaryCmd() *cobra.Command {
	var local bool
	cmd := &cobra.Command{
		Use: "primary [GROUP]", Short: "Show the primary of a group",
		Long: `Show the primary of a group. The exit code is 1 if no primary is serving.`,
		Args: cobra.MaximumNArgs(1), ValidArgsFunction: a.completeGroups,
		RunE: a.onGroup(reads, func(cmd *cobra.Command, group string) error { return a.primary(cmd, group, local) }),
	}
	cmd.Flags().BoolVar(&local, "local", false, "read from one node without a quorum; the result may be stale")
	return cmd
}

// readLevel is the level that --local chooses.
func readLevel(local bool) pb.ReadLevel {
	if local {
		return pb.ReadLevel_READ_LEVEL_LOCAL
	}
	return pb.ReadLevel_READ_LEVEL_LINEARIZABLE
}

func (a *app) primary(cmd *cobra.Command, group string, local bool) error {
	resp, err := call(a, cmd, client.Repeatable, client.DefaultTimeout,
		unary(pb.NewGroupServiceClient, pb.GroupServiceClient.GetPrimary, &pb.GetPrimaryRequest{
			Group: group,
			Level: readLevel(local),
		}))
	if err != nil {
		return fmt.Errorf("get primary of group %q: %w", group, err)
	}
	p := resp.GetPrimary()
	err = a.print(resp, func(t table) {
		t.head("GROUP", "PHASE", "PRIMARY", "ADDRESS", "EPOCH", "MODEL")
		t.row(p.GetGroup(), phaseNow(p), p.GetNodeId(), p.GetAddress(), p.GetEpoch(), modelText(p.GetModel()))
	})
	switch phase := phaseNow(p); {
	case err != nil || p.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING && phase != expired:
		return err
	case phase == expired:
		return fmt.Errorf("group %q: %w: its lease has expired, according to the node that was asked",
			group, client.ErrNoPrimary)
	default:
		return fmt.Errorf("group %q: %w: it is %s", group, client.ErrNoPrimary, phase)
	}
}
