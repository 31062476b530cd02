// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/engine/adapter"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) switchoverCmd() *cobra.Command {
	req := &pb.SwitchoverRequest{}
	var (
		at     string
		cancel bool
	)
	cmd := &cobra.Command{
		Use:   "switchover [GROUP]",
		Short: "Start or cancel a planned change of the primary",
		Long: `Move a group to another instance gracefully. The target is verified first. The old
primary then finishes its in-flight requests while new ones wait in the gates.
Requests that exceed the drain timeout (10s; hactl group set --drain) are aborted.
If the target cannot take over, the old primary is restored. A spare is started first
if --to names it or no other instance can take over, and then stays for 15 minutes.

Once the drain has started, the switchover continues without hactl; see 'hactl status'.
--cancel stops it and keeps the old primary. That needs a gate on the primary's node
(hanode run --gate-listen): without one, the model server itself is told to drain,
which cannot be undone. 'hactl failover --force' aborts the remaining requests.`,
		Example: "  hactl switchover chat --to node2 --reason 'kernel update'\n" +
			"  hactl switchover chat --at 2026-03-01T02:00:00Z\n  hactl switchover chat --cancel",
		Args:              groupToMove,
		ValidArgsFunction: a.completeGroups,
		RunE: a.onGroup(changes, func(cmd *cobra.Command, group string) error {
			req.Group = group
			if cancel && (at != "" || req.GetTo() != "" || req.GetReason() != "") {
				return usagef("--cancel cannot be used with --to, --at or --reason")
			}
			if cancel {
				return a.cancelSwitchover(cmd, req.GetGroup())
			}
			return a.switchover(cmd, req, at)
		}),
	}
	a.nodeFlag(cmd, "to", &req.To, "`node` to move to (default: the best candidate)")
	cmd.Flags().StringVar(&at, "at", "",
		"start `time`, such as 2026-03-01T02:00:00Z, or a delay such as 90s; hactl must keep running until then")
	cmd.Flags().StringVar(&req.Reason, "reason", "", "reason to record in the history")
	cmd.Flags().BoolVar(&cancel, "cancel", false,
		"cancel the switchover in progress and keep the old primary; its node needs a gate (hanode run --gate-listen)")
	return cmd
}

func (a *app) cancelSwitchover(cmd *cobra.Command, group string) error {
	resp, err := call(a, cmd, client.Once, client.DefaultTimeout,
		unary(pb.NewGroupServiceClient, pb.GroupServiceClient.CancelSwitchover, &pb.CancelSwitchoverRequest{
			Group: group,
		}))
	if errors.Is(err, hastate.ErrPrecondition) {
		return adviceError{
			fmt.Errorf("cancel the switchover of group %q: %w", group, err),
			fmt.Sprintf("see hactl status; hactl failover %s --force ends a switchover immediately and aborts the "+
				"old primary's in-flight requests",
				group),
		}
	}
	if err != nil {
		return fmt.Errorf("cancel the switchover of group %q: %w", group, err)
	}
	return a.print(resp, func(t table) {
		t.line("the switchover of group %s is cancelled: its primary keeps serving", group)
	})
}

// groupToMove takes a group, and says where the target belongs that people put behind it.
func groupToMove(cmd *cobra.Command, args []string) error {
	if len(args) == 2 {
		return usageError{
			adviceError{
				fmt.Errorf("%q: the node to move to is named by --to", args[1]),
				fmt.Sprintf("%s %s --to %s", cmd.CommandPath(), args[0], args[1]),
			},
		}
	}
	return cobra.MaximumNArgs(1)(cmd, args)
}

// parseAt reads --at: a time, or a duration from now.
func parseAt(at string, now time.Time) (time.Time, error) {
	if at == "" {
		return now, nil
	}
	if d, err := input.Duration(at); err == nil && d >= 0 {
		return now.Add(d), nil
	}
	t, err := time.Parse(time.RFC3339, at)
	if err != nil {
		return now, usagef("--at %q is neither a time like 2026-03-01T02:00:00Z nor a duration like 90s", at)
	}
	if t.Before(now) {
		return now, usagef("--at %s has passed", at)
	}
	return t, nil
}

func (a *app) switchover(cmd *cobra.Command, req *pb.SwitchoverRequest, at string) error {
	now := time.Now()
	begin, err := parseAt(at, now)
	if err != nil {
		return err
	}
	wait := begin.Sub(now)
	if at != "" {
		req.AtUnixMs = begin.UnixMilli()
	}
	if a.timeout > 0 {
		defer func(given time.Duration) { a.timeout = given }(a.timeout)
		a.timeout += wait // the time allowed counts from then
	}
	var resp *pb.SwitchoverResponse
	err = a.with(
		cmd,
		wait+hastate.MaxDrainMillis*time.Millisecond+adapter.DefaultLoadTimeout+moveTimeout,
		func(ctx context.Context, c *client.Client) error {
			group, err := groupNow(ctx, c, req.GetGroup(), readLevel(at == ""))
			if at != "" && errors.Is(err, hastate.ErrNotFound) {
				return err // the node would say so only when it is to begin
			}
			if a.timeout == 0 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx,
					wait+drainOf(group)+wakeTime(group.GetInstances(), group.GetGroup().GetName())+moveTimeout)
				defer cancel()
			}
			defer a.tellThen(ctx, func(ctx context.Context) string {
				now, err := groupNow(ctx, c, req.GetGroup(), pb.ReadLevel_READ_LEVEL_LOCAL)
				if err == nil && promotes(now.GetGroup(), group.GetGroup()) {
					return fmt.Sprintf("until %s is promoted", now.GetGroup().GetHolder())
				}
				return switchoverWaits(group, req)
			})()
			err = c.Call(ctx, client.Once, func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
				resp, err = pb.NewGroupServiceClient(cc).Switchover(ctx, req)
				return err
			})
			// Before a scheduled switchover, the group may have changed for other reasons.
			if errors.Is(err, hastate.ErrOutcomeUnknown) && at == "" && group.GetGroup() != nil {
				resp, err = awaitSwitchover(ctx, c, req, group.GetGroup(), err)
			}
			return err
		},
	)
	if (cmd.Context().Err() != nil || errors.Is(err, hastate.ErrOutcomeUnknown)) && time.Now().Before(begin) {
		return adviceError{
			fmt.Errorf(
				"the switchover of group %q was scheduled for %s: it was interrupted before then, and nothing was done",
				req.GetGroup(), begin.Format(time.RFC3339),
			),
			"run it again, and keep it running until then",
		}
	}
	if err != nil {
		return notMoved(cmd.Context(), req.GetGroup(), fmt.Errorf("switch over group %q: %w", req.GetGroup(), err))
	}
	return a.printMove(cmd, resp, resp.GetTransition())
}

// whatWasDone is what to do when a group was not moved as it was asked for.
const whatWasDone = "see hactl status for the primary and the cause, and hactl history for what was done"

// notMoved adds what to do next to the error of a switchover. Who stops waiting for one does not
// end it.
func notMoved(ctx context.Context, group string, err error) error {
	switch {
	case ctx.Err() != nil:
		return adviceError{
			&hastate.OutcomeUnknownError{
				Reason: fmt.Sprintf("interrupted: if the switchover of group %q has started, it continues", group),
			},
			fmt.Sprintf("check it with hactl status, cancel it with hactl switchover %s --cancel", group),
		}
	case errors.Is(err, hastate.ErrPrecondition):
		return adviceError{err, whatWasDone}
	}
	return err
}

// groupNow is a group as it is before a switchover. Without an answer it is empty: the switchover
// says what is wrong.
func groupNow(ctx context.Context, c *client.Client, name string, level pb.ReadLevel) (*pb.GetGroupResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*client.DefaultAttemptTimeout)
	defer cancel()
	resp, err := callOn(ctx, c, client.Repeatable,
		unary(pb.NewGroupServiceClient, pb.GroupServiceClient.GetGroup, &pb.GetGroupRequest{Group: name, Level: level}))
	return cmp.Or(resp, &pb.GetGroupResponse{}), err
}

// drainOf is how long the requests of a primary may take in a switchover.
func drainOf(g *pb.GetGroupResponse) time.Duration {
	return time.Duration(min(
		cmp.Or(g.GetGroup().GetPolicy().GetDrainMs(), hastate.DefaultDrainMillis),
		hastate.MaxDrainMillis,
	)) *
		time.Millisecond
}

// wakeTime is added to the default timeout of a command that may wake a sleeping or cold standby.
func wakeTime(instances []*pb.Instance, group string) time.Duration {
	for _, in := range instances {
		if in.GetGroup() == group && adapter.Suspended(in) != "" {
			return adapter.DefaultLoadTimeout
		}
	}
	return 0
}

// switchoverWaits says what a switchover waits for that takes its time.
func switchoverWaits(g *pb.GetGroupResponse, req *pb.SwitchoverRequest) string {
	primary := cmp.Or(g.GetGroup().GetHolder(), "the primary")
	first := ""
	for _, i := range g.GetInstances() {
		if i.GetNodeId() == req.GetTo() && i.GetState() != pb.InstanceState_INSTANCE_STATE_READY {
			first = "until " + req.GetTo() + " is ready, then "
		}
	}
	if req.GetAtUnixMs() != 0 { // there may be another one by then
		primary = "the primary"
		first = "until " + seconds(req.GetAtUnixMs()) + ", then "
	}
	return fmt.Sprintf("%sfor %s to finish its requests: the drain timeout is %v, then they are aborted",
		first, primary, drainOf(g))
}

// promotes reports whether a switchover has got as far as the promotion of its target: nobody
// drains any more.
func promotes(now, before *pb.Group) bool {
	return now.GetPhase() == pb.GroupPhase_GROUP_PHASE_GRANTED && now.GetEpoch() != before.GetEpoch()
}

// printMove prints how a switchover or failover ended; one that did not end in a
// serving primary is a failure.
func (a *app) printMove(cmd *cobra.Command, resp proto.Message, tr *pb.Transition) error {
	if err := a.print(resp, func(t table) { transitionsTable(t, []*pb.Transition{tr}) }); err != nil {
		return err
	}
	a.noteHeld(cmd, tr.GetGroup())
	if tr.GetOutcome() != pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING {
		return adviceError{
			fmt.Errorf("%w: %s to %q ended as %s: %s",
				hastate.ErrPrecondition, enum("TRANSITION_KIND_", tr.GetKind()), tr.GetTo(),
				enum("TRANSITION_OUTCOME_", tr.GetOutcome()), detail(tr)),
			"see hactl primary and hactl status for the current primary and why the target failed",
		}
	}
	return nil
}

// noteHeld says on standard error if a group that was moved will not fail over by itself any more:
// failovers by hand count, too.
func (a *app) noteHeld(cmd *cobra.Command, group string) {
	c, err := a.connect()
	if err != nil {
		return
	}
	now, err := groupNow(cmd.Context(), c, group, pb.ReadLevel_READ_LEVEL_LINEARIZABLE)
	if g := now.GetGroup(); err == nil && g.GetHeld() {
		_, _ = fmt.Fprintf(a.err, "automatic failover of group %s is delayed: "+
			"it is held after %d failovers, including manual ones; run hactl group resume %s\n",
			group, g.GetFailoversSinceCalm(), group)
	}
}

// nodeFlag adds a flag that must name a node: with a variable that is empty anything could be
// meant.
func (a *app) nodeFlag(cmd *cobra.Command, flag string, node *string, usage string) {
	cmd.Flags().Func(flag, usage, func(id string) error {
		*node = id
		if id == "" {
			return fmt.Errorf("it names no node: give its id, or leave --%s out", flag)
		}
		return nil
	})
	_ = cmd.RegisterFlagCompletionFunc(flag, a.completeNodes)
}
