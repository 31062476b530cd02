// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) groupCmd() *cobra.Command {
	return noun("group", "Show and change groups",
		a.groupListCmd(), a.groupShowCmd(), a.groupPauseCmd(), a.groupResumeCmd(), a.groupSetCmd(), a.groupDeleteCmd())
}

func (a *app) groupListCmd() *cobra.Command {
	var local bool
	cmd := &cobra.Command{
		Use: "list", Short: "List the groups, with their sessions and bytes", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			resp, old, err := read(a, cmd, local,
				func(
					ctx context.Context,
					cc grpc.ClientConnInterface,
					level pb.ReadLevel,
				) (*pb.ListGroupsResponse, error) {
					return pb.NewGroupServiceClient(cc).ListGroups(ctx, &pb.ListGroupsRequest{Level: level})
				})
			if err != nil {
				return fmt.Errorf("list groups: %w", err)
			}
			return cmp.Or(
				a.print(resp, func(t table) {
					groupsTable(t, resp.GetGroups(), resp.GetPrimaries(), resp.GetDrains())
					usageTable(t, resp)
				}),
				old,
			)
		},
	}
	cmd.Flags().BoolVar(&local, "local", false, "read from one node without a quorum; the result may be stale")
	return cmd
}

// usageTable also has the groups that have only sessions. It is left out if the node does not
// report usage.
func usageTable(t table, resp *pb.ListGroupsResponse) {
	if len(resp.GetSessionUsage()) == 0 {
		return
	}
	quotas := map[string]string{}
	for _, g := range resp.GetGroups() {
		if quota := g.GetPolicy().GetSessionQuotaBytes(); quota != 0 {
			quotas[g.GetName()] = strconv.FormatUint(quota, 10)
		}
	}
	t.line("")
	t.head("GROUP", "SESSIONS", "BYTES", "QUOTA")
	for _, usage := range resp.GetSessionUsage() {
		t.row(usage.GetGroup(), usage.GetSessions(), usage.GetBytes(), quotas[usage.GetGroup()])
	}
}

func (a *app) groupShowCmd() *cobra.Command {
	var local bool
	cmd := &cobra.Command{
		Use: "show [GROUP]", Short: "Show a group with its instances and policy",
		Args: cobra.MaximumNArgs(1), ValidArgsFunction: a.completeGroups,
		RunE: a.onGroup(reads, func(cmd *cobra.Command, group string) error {
			resp, old, err := read(a, cmd, local,
				func(
					ctx context.Context,
					cc grpc.ClientConnInterface,
					level pb.ReadLevel,
				) (*pb.GetGroupResponse, error) {
					return pb.NewGroupServiceClient(cc).GetGroup(ctx, &pb.GetGroupRequest{Group: group, Level: level})
				})
			if err != nil {
				return fmt.Errorf("get group %q: %w", group, err)
			}
			return cmp.Or(a.print(resp, func(t table) { groupTable(t, resp) }), old)
		}),
	}
	cmd.Flags().BoolVar(&local, "local", false, "read from one node without a quorum; the result may be stale")
	return cmd
}

func groupTable(t table, resp *pb.GetGroupResponse) {
	g := resp.GetGroup()
	groupsTable(t, []*pb.Group{g}, []*pb.Primary{resp.GetPrimary()}, []*pb.Drain{resp.GetDrain()})
	t.line("")
	if g.GetReleaseReason() != "" {
		t.line("last released by %s: %s", g.GetLastHolder(), g.GetReleaseReason())
	}
	policyTable(t, g.GetPolicy())
	t.line("")
	instancesTable(t, resp.GetInstances())
}

// leaseText is the length of a lease. none stands for 0: the policy leaves it to the profile, or a
// group has had no lease yet.
func leaseText(ms uint32, none string) string {
	if ms == 0 {
		return none
	}
	return millis(ms)
}

func policyTable(t table, p *pb.GroupPolicy) {
	t.head("LEASE", "MAX FAILOVERS", "CALM", "MAX LAG", "DRAIN", "PROMOTE TIMEOUT", "ZONE")
	t.row(
		leaseText(p.GetTtlMs(), "default"),
		p.GetMaxFailovers(),
		millis(p.GetCalmMs()),
		p.GetMaxLag(),
		millis(p.GetDrainMs()),
		millis(p.GetPromoteTimeoutMs()),
		p.GetPreferredZone(),
	)
	if p.GetOffSiteFailover() {
		t.line("off-site failover is allowed")
	}
	if quota := p.GetSessionQuotaBytes(); quota != 0 {
		t.line("sessions may take up to %d bytes", quota)
	}
}

func (a *app) groupPauseCmd() *cobra.Command {
	var reason string
	cmd := &cobra.Command{
		Use: "pause [GROUP]", Short: "Pause automatic failover of a group",
		Long: `Pause automatic failover of a group. If its primary fails or its node is stopped,
no standby takes over until 'hactl group resume'. 'hactl switchover' and
'hactl failover' still work.`,
		Args: cobra.MaximumNArgs(1), ValidArgsFunction: a.completeGroups,
		RunE: a.onGroup(changes, func(cmd *cobra.Command, group string) error {
			resp, err := call(a, cmd, client.Repeatable, client.DefaultTimeout,
				func(ctx context.Context, cc grpc.ClientConnInterface) (*pb.PauseResponse, error) {
					return pb.NewGroupServiceClient(cc).Pause(ctx, &pb.PauseRequest{Group: group, Reason: reason})
				})
			if err != nil {
				return fmt.Errorf("pause group %q: %w", group, err)
			}
			return a.print(resp, func(t table) {
				t.line("group %s is paused: resume it with hactl group resume %s", group, group)
			})
		}),
	}
	cmd.Flags().StringVar(&reason, "reason", "", "reason to show while the group is paused")
	return cmd
}

func (a *app) groupResumeCmd() *cobra.Command {
	return &cobra.Command{
		Use: "resume [GROUP]", Short: "Resume automatic failover after a pause or after too many failovers",
		Args: cobra.MaximumNArgs(1), ValidArgsFunction: a.completeGroups,
		RunE: a.onGroup(changes, func(cmd *cobra.Command, group string) error {
			resp, err := call(a, cmd, client.Repeatable, client.DefaultTimeout,
				func(ctx context.Context, cc grpc.ClientConnInterface) (*pb.ResumeResponse, error) {
					return pb.NewGroupServiceClient(cc).Resume(ctx, &pb.ResumeRequest{Group: group})
				})
			if err != nil {
				return fmt.Errorf("resume group %q: %w", group, err)
			}
			return a.print(resp, func(t table) { t.line("group %s fails over automatically", group) })
		}),
	}
}

func (a *app) groupDeleteCmd() *cobra.Command {
	req := &pb.DeleteGroupRequest{}
	var yes bool
	cmd := &cobra.Command{
		Use: "delete GROUP", Short: "Delete a group that has no instances",
		Long: `Delete a group with its policy and history. This is refused while any node has an
instance in the group, which would recreate it.`,
		Args: exactly(1), ValidArgsFunction: a.completeGroups,
		RunE: a.onGroup(changes, func(cmd *cobra.Command, group string) error {
			question := fmt.Sprintf("delete group %q with its policy and history?", group)
			if req.GetSessions() {
				question = fmt.Sprintf("delete group %q with its policy, its history and all its sessions?", group)
			}
			if err := a.confirm(yes, question); err != nil {
				return err
			}
			req.Group = group
			resp, err := call(a, cmd, client.Once, moveTimeout,
				func(ctx context.Context, cc grpc.ClientConnInterface) (*pb.DeleteGroupResponse, error) {
					return pb.NewGroupServiceClient(cc).DeleteGroup(ctx, req)
				})
			if err != nil {
				return fmt.Errorf("delete group %q: %w", group, err)
			}
			return a.print(resp, func(t table) { t.line("group %s is deleted", group) })
		}),
	}
	cmd.Flags().BoolVar(&req.Sessions, "sessions", false, "delete its sessions, too")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	return cmd
}
