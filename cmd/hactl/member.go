// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/input"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) memberCmd() *cobra.Command {
	return noun("member", "Show and change the nodes of the cluster",
		a.memberListCmd(), a.memberAddCmd(), a.memberRemoveCmd(), a.memberPromoteCmd(), a.memberDemoteCmd(),
		a.memberRetireCmd(), a.memberRepairCmd())
}

func (a *app) memberListCmd() *cobra.Command {
	var local bool
	cmd := &cobra.Command{
		Use: "list", Short: "List the members of the cluster", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			resp, old, err := read(a, cmd, local,
				func(
					ctx context.Context,
					cc grpc.ClientConnInterface,
					level pb.ReadLevel,
				) (*pb.ListMembersResponse, error) {
					return pb.NewClusterServiceClient(cc).ListMembers(ctx, &pb.ListMembersRequest{Level: level})
				})
			if err != nil {
				return fmt.Errorf("list members: %w", err)
			}
			return cmp.Or(a.print(resp, func(t table) { membersTable(t, resp.GetMembers()) }), old)
		},
	}
	cmd.Flags().BoolVar(&local, "local", false, "read from one node without a quorum; the result may be stale")
	return cmd
}

func (a *app) memberAddCmd() *cobra.Command {
	var replica bool
	cmd := &cobra.Command{
		Use: "add NODE ADDRESS", Short: "Add a running node that has no data", Args: exactly(2),
		Long: `Add a running node that has no data. It joins as a replica and becomes a voter
when it has caught up, unless --replica is given.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			address := input.Address(args[1])
			if err := input.RefuseURL(address); err != nil {
				return adviceError{
					fmt.Errorf("address %w", err),
					"nothing was done: use the address of the node's --advertise or --listen",
				}
			}
			resp, err := call(a, cmd, client.Once, client.DefaultTimeout,
				unary(pb.NewClusterServiceClient, pb.ClusterServiceClient.AddMember, &pb.AddMemberRequest{
					NodeId:  args[0],
					Address: address,
					Replica: replica,
				}))
			if err != nil {
				return fmt.Errorf("add member %q: %w", args[0], err)
			}
			return a.print(resp, func(t table) { membersTable(t, []*pb.Member{resp.GetMember()}) })
		},
	}
	cmd.Flags().BoolVar(&replica, "replica", false, "keep it a non-voting replica")
	return cmd
}

func (a *app) memberRemoveCmd() *cobra.Command {
	var force, yes bool
	cmd := &cobra.Command{
		Use:               "remove NODE",
		Short:             "Remove a node from the cluster",
		Args:              exactly(1),
		ValidArgsFunction: a.completeNodes,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := a.confirm(yes, fmt.Sprintf("remove member %q from the cluster?", args[0])); err != nil {
				return err
			}
			resp, err := call(a, cmd, client.Once, client.DefaultTimeout,
				unary(pb.NewClusterServiceClient, pb.ClusterServiceClient.RemoveMember, &pb.RemoveMemberRequest{
					NodeId: args[0],
					Force:  force,
				}))
			if err != nil {
				return fmt.Errorf("remove member %q: %w", args[0], err)
			}
			return a.print(resp, func(t table) { t.line("member %s removed", args[0]) })
		},
	}
	cmd.Flags().BoolVar(&force, "force", false,
		"remove it even if that puts the quorum of the remaining voters at risk")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	return cmd
}

func (a *app) memberPromoteCmd() *cobra.Command {
	return &cobra.Command{
		Use: "promote NODE", Short: "Make a replica a voter", Args: exactly(1), ValidArgsFunction: a.completeNodes,
		RunE: func(cmd *cobra.Command, args []string) error {
			resp, err := call(a, cmd, client.Once, client.DefaultTimeout,
				unary(pb.NewClusterServiceClient, pb.ClusterServiceClient.PromoteMember, &pb.PromoteMemberRequest{
					NodeId: args[0],
				}))
			if err != nil {
				return fmt.Errorf("promote member %q: %w", args[0], err)
			}
			return a.print(resp, func(t table) { t.line("member %s is a voter", args[0]) })
		},
	}
}

func (a *app) memberDemoteCmd() *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use: "demote NODE", Short: "Make a voter a replica", Args: exactly(1), ValidArgsFunction: a.completeNodes,
		RunE: func(cmd *cobra.Command, args []string) error {
			if !yes {
				if err := a.confirmDemotion(cmd, args[0]); err != nil {
					return err
				}
			}
			resp, err := call(a, cmd, client.Once, client.DefaultTimeout,
				unary(pb.NewClusterServiceClient, pb.ClusterServiceClient.DemoteMember, &pb.DemoteMemberRequest{
					NodeId: args[0],
				}))
			if err != nil {
				return fmt.Errorf("demote member %q: %w", args[0], err)
			}
			return a.print(resp, func(t table) { t.line("member %s is a replica", args[0]) })
		},
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "do not prompt, even if the cluster tolerates fewer failures afterward")
	return cmd
}

// confirmDemotion asks if fewer voters may fail afterwards than before.
func (a *app) confirmDemotion(cmd *cobra.Command, node string) error {
	resp, err := call(a, cmd, client.Repeatable, client.DefaultTimeout,
		unary(pb.NewClusterServiceClient, pb.ClusterServiceClient.Status, &pb.StatusRequest{}))
	if err != nil {
		return fmt.Errorf("count voters: %w", err)
	}
	left, votes := 0, false
	for _, m := range resp.GetMembers() {
		if m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER {
			left++
			votes = votes || m.GetNodeId() == node
		}
	}
	left--
	if mayFail := (left - 1) / 2; votes && left > 0 && mayFail < left/2 {
		return a.confirm(
			false,
			fmt.Sprintf("make voter %s a replica? Of the %d voters that are left %d may fail; now it is %d",
				node, left, mayFail, left/2),
		)
	}
	return nil
}
