// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	retireTimeout = 5 * time.Minute
	// stoppedAfter is how long a member must be silent to count as stopped. It outlasts a leader
	// change.
	stoppedAfter = 3 * time.Second
)

func (a *app) memberRetireCmd() *cobra.Command {
	var demoteOnly, yes bool
	cmd := &cobra.Command{
		Use:               "retire NODE...",
		Short:             "Scale down: demote nodes, and remove them once they have stopped",
		ValidArgsFunction: a.completeNodes,
		Long: `Scale down. The nodes become replicas at once, so that stopping them cannot lose
the quorum. They keep serving until you stop them, and are then removed.

Names that are not members are skipped, so the command is safe to repeat. It retries
for 5 minutes, or for --timeout. 'hactl member promote' undoes a demotion.`,
		Example: "  hactl member retire n4 n5 --yes",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, nodes []string) error {
			if err := a.confirm(yes, fmt.Sprintf("retire the members %q?", nodes)); err != nil {
				return err
			}
			return a.with(cmd, retireTimeout, func(ctx context.Context, c *client.Client) error {
				resp, err := a.retire(ctx, c, nodes, demoteOnly)
				if err != nil {
					return fmt.Errorf("retire %s: %w", strings.Join(nodes, ", "), err)
				}
				return a.print(resp, func(t table) { membersTable(t, resp.GetMembers()) })
			})
		},
	}
	cmd.Flags().BoolVar(&demoteOnly, "demote-only", false,
		"exit once the nodes are replicas; repeat without this flag to remove them")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	return cmd
}

// retire returns the members that remain. It reads the member list before each change, so a
// change with an unknown outcome is safe to retry.
func (a *app) retire(
	ctx context.Context,
	c *client.Client,
	nodes []string,
	demoteOnly bool,
) (*pb.ListMembersResponse, error) {
	var obstacle error
	for {
		resp, err := callOn(ctx, c, client.Repeatable,
			unary(pb.NewClusterServiceClient, pb.ClusterServiceClient.ListMembers, &pb.ListMembersRequest{}))
		if err == nil {
			var changed bool
			if !slices.ContainsFunc(resp.GetMembers(), func(m *pb.Member) bool {
				return isVoter(m) && !slices.Contains(nodes, m.GetNodeId())
			}) {
				return nil, adviceError{
					errors.New("no voter would remain"),
					"nothing was done: name only the nodes that leave",
				}
			}
			if changed, err = a.retireStep(ctx, c, resp.GetMembers(), nodes, demoteOnly); err == nil && !changed {
				return resp, nil
			}
		}
		switch {
		case err == nil:
			obstacle = nil
			continue
		case ctx.Err() != nil && obstacle != nil:
			return nil, obstacle
		case !retryRetire(err):
			return nil, err
		case obstacle == nil || obstacle.Error() != err.Error():
			a.notef("waiting: %s", oneLine(hastate.Reason(err)))
		}
		obstacle = err
		if retry.Sleep(ctx, 250*time.Millisecond) != nil {
			return nil, obstacle
		}
	}
}

// retireStep makes at most one change. It demotes all leaving voters before it removes a member.
func (a *app) retireStep(
	ctx context.Context,
	c *client.Client,
	members []*pb.Member,
	nodes []string,
	demoteOnly bool,
) (changed bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, client.DefaultTimeout)
	defer cancel()
	leaving := slices.DeleteFunc(slices.Clone(members), func(m *pb.Member) bool {
		return !slices.Contains(nodes, m.GetNodeId())
	})
	// One voter that is down can block the demotion of another that is up, so try each.
	for _, m := range leaving {
		if !isVoter(m) && !m.GetPromoteWhenCaughtUp() {
			continue
		}
		if isVoter(m) {
			_, err = callOn(
				ctx,
				c,
				client.Once,
				unary(pb.NewClusterServiceClient, pb.ClusterServiceClient.DemoteMember, &pb.DemoteMemberRequest{
					NodeId: m.GetNodeId(),
				}),
			)
		} else { // it is still joining: cancel its promotion
			_, err = callOn(
				ctx,
				c,
				client.Once,
				unary(pb.NewClusterServiceClient, pb.ClusterServiceClient.AddMember, &pb.AddMemberRequest{
					NodeId:  m.GetNodeId(),
					Address: m.GetAddress(),
					Replica: true,
				}),
			)
		}
		if err == nil {
			a.notef("member %s is a replica", m.GetNodeId())
			return true, nil
		}
	}
	if err != nil || demoteOnly || len(leaving) == 0 {
		return false, err
	}
	i := slices.IndexFunc(leaving, func(m *pb.Member) bool {
		return !m.GetReachable() && m.GetLastContactMs() >= uint64(stoppedAfter.Milliseconds())
	})
	if i < 0 {
		return false, fmt.Errorf("%w: member %s has not stopped yet", hastate.ErrPrecondition, leaving[0].GetNodeId())
	}
	id := leaving[i].GetNodeId()
	if _, err := callOn(ctx, c, client.Once,
		unary(pb.NewClusterServiceClient, pb.ClusterServiceClient.RemoveMember, &pb.RemoveMemberRequest{
			NodeId: id,
		})); err != nil {
		return false, err
	}
	a.notef("member %s removed", id)
	return true, nil
}

func isVoter(m *pb.Member) bool { return m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER }

// retryRetire reports whether an error may pass while nodes stop and leadership moves.
func retryRetire(err error) bool {
	passing := []error{
		hastate.ErrPrecondition, hastate.ErrOutcomeUnknown, hastate.ErrNoLeader, hastate.ErrNotLeader,
		hastate.ErrNotFound, context.DeadlineExceeded,
	}
	return slices.ContainsFunc(passing, func(target error) bool { return errors.Is(err, target) })
}
