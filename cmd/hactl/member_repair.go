// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// repairTimeout allows for the transfer of a large state.
	repairTimeout = 10 * time.Minute
	repairPoll    = 250 * time.Millisecond
)

func (a *app) memberRepairCmd() *cobra.Command {
	var discard, yes bool
	cmd := &cobra.Command{
		Use:   "repair NODE",
		Short: "Replace the state of a diverged node with the cluster's",
		Long: `Replace the state of a node that 'hactl status' reports as diverged, and wait until
it is back. The node reloads and fetches the leader's state. Its gate and model
server keep running. The cluster needs a leader.

The old data stays in diverged-data in the node's data directory, until you delete
it or a purge erases it. While it is there, another repair needs --discard.`,
		Args:              exactly(1),
		ValidArgsFunction: a.completeNodes,
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &pb.RepairMemberRequest{NodeId: args[0], Discard: discard}
			if err := a.confirm(yes || !discard, fmt.Sprintf("delete the data of node %q?", args[0])); err != nil {
				return err
			}
			return a.with(cmd, repairTimeout, func(ctx context.Context, c *client.Client) error {
				return a.repairMember(ctx, c, req)
			})
		},
	}
	cmd.Flags().BoolVar(&discard, "discard", false, "delete the old data, if the disk has no room to keep it")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation of --discard")
	return cmd
}

func (a *app) repairMember(ctx context.Context, c *client.Client, req *pb.RepairMemberRequest) error {
	node := req.GetNodeId()
	asking, cancel := context.WithTimeout(ctx, client.DefaultTimeout)
	defer cancel()
	resp, err := callOn(asking, c, client.Once,
		unary(pb.NewRepairServiceClient, pb.RepairServiceClient.RepairMember, req))
	if err != nil {
		return fmt.Errorf("repair member %q: %w", node, err)
	}

	stopTelling := a.tell(ctx, "for "+node+" to catch up")
	err = retry.Poll(ctx, repairPoll, func() bool { return isBack(ctx, c, node, resp.GetVoter()) })
	stopTelling()
	if err != nil {
		return adviceError{
			fmt.Errorf("member %q was reset, but has not caught up: %w", node, err),
			"the repair goes on: see 'hactl status' and the node's log",
		}
	}
	return a.print(resp, func(t table) {
		t.line("member %s is repaired", node)
		if resp.GetKeptIn() != "" {
			t.line("its old data is in %s on its host", resp.GetKeptIn())
		}
	})
}

// isBack reports whether a member follows the leader and has the cluster's state.
func isBack(ctx context.Context, c *client.Client, node string, voter bool) bool {
	ctx, cancel := context.WithTimeout(ctx, client.DefaultTimeout)
	defer cancel()
	resp, err := callOn(ctx, c, client.Repeatable,
		unary(pb.NewClusterServiceClient, pb.ClusterServiceClient.Status, &pb.StatusRequest{AskOthers: true}))
	behind := slices.ContainsFunc(resp.GetProblemDetails(), func(detail *pb.Problem) bool {
		p := problem.FromProto(detail)
		return p.Code == problem.NodeBehind && p.Node == node
	})
	return err == nil && !behind && slices.ContainsFunc(resp.GetMembers(), func(m *pb.Member) bool {
		hasRole := !voter || m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER
		return m.GetNodeId() == node && m.GetReachable() && m.GetAppliedIndex() > 0 && hasRole
	})
}
