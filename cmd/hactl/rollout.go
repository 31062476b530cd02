// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) rolloutCmd() *cobra.Command {
	cmd := noun("rollout", "Move a group to another model version, step by step",
		a.rolloutStartCmd(), a.rolloutStatusCmd(),
		a.steerCmd("pause", "Pause the rollout before its next step", pb.RolloutOrder_ROLLOUT_ORDER_PAUSE),
		a.steerCmd("resume", "Resume a paused rollout; its timeouts restart", pb.RolloutOrder_ROLLOUT_ORDER_RESUME),
		a.steerCmd("abort", "Abort the rollout in progress and roll back", pb.RolloutOrder_ROLLOUT_ORDER_ABORT),
		a.steerCmd(
			"rollback",
			"Roll back to the previous version, even after the rollout is done",
			pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK,
		),
		a.steerCmd(
			"give-up",
			"Abandon a stuck rollback and leave the instances as they are",
			pb.RolloutOrder_ROLLOUT_ORDER_GIVE_UP,
		))
	return cmd
}

var strategies = map[string]pb.RolloutStrategy{
	"rolling":    pb.RolloutStrategy_ROLLOUT_STRATEGY_ROLLING,
	"blue-green": pb.RolloutStrategy_ROLLOUT_STRATEGY_BLUE_GREEN,
}

func (a *app) rolloutStartCmd() *cobra.Command {
	var (
		strategy          string
		maxErrors         string
		bake, step, whole time.Duration
		watch             bool
	)
	plan := &pb.RolloutPlan{}
	cmd := &cobra.Command{
		Use:   "start GROUP NAME:VERSION | NAME@ALIAS",
		Short: "Start a rollout of a model version",
		Args:  exactly(2),
		Long: `Move a group to another model version. In each step, an instance must load the
version and become ready before the next step starts. If a step fails or times out,
all instances roll back to the previous version. If the group's servers know their
version by its name alone, without a digest, you need not register either version.

rolling: the standbys one at a time, then a switchover, then the former primary.
blue-green: all standbys at once, then a switchover; the former primary keeps the
previous version until the bake time has passed.

A server that cannot change its model is restarted by its node, if the node started it
(hanode run ... -- COMMAND {version}). Otherwise the rollout waits, up to the step
timeout, for you to restart the server and declare its version (--instance-version).`,
		Example: "  hactl rollout start chat llama:v8 --bake 5m --max-errors 1% --watch\n" +
			"  hactl rollout start chat llama@candidate --strategy blue-green",
		ValidArgsFunction: a.completeGroups,
		RunE: func(cmd *cobra.Command, args []string) error {
			var known bool
			plan.Strategy, known = strategies[input.Keyword(strategy)]
			if !known {
				return usagef("--strategy %q is not known: use rolling or blue-green", strategy)
			}
			for name, d := range map[string]time.Duration{"bake": bake, "step-timeout": step, "deadline": whole} {
				if d < 0 {
					return usagef("--%s %v is negative", name, d)
				}
			}
			var err error
			plan.MaxErrorPermille, err = permille(maxErrors)
			if err != nil {
				return err
			}
			plan.BakeMs = uint64(bake.Milliseconds())
			plan.StepMs = uint64(step.Milliseconds())
			plan.WholeMs = uint64(whole.Milliseconds())
			return a.startRollout(cmd, args[0], args[1], plan, watch)
		},
	}
	f := cmd.Flags()
	f.StringVar(&strategy, "strategy", "rolling", "rolling or blue-green")
	f.DurationVar(&bake, "bake", 0, "how long a step must stay healthy before the next one starts")
	f.Uint32Var(&plan.MaxUnavailable, "max-unavailable", 1,
		"how many instances may be unavailable at once in a rolling rollout")
	f.DurationVar(&step, "step-timeout", 0, "timeout of one step (default 10m)")
	f.DurationVar(&whole, "deadline", 0, "timeout of the whole rollout, excluding bake times (default 2h)")
	f.StringVar(&maxErrors, "max-errors", "",
		"roll back if the new version's error rate exceeds this, such as `1%` (minimum 0.1%); "+
			"the gates measure it during --bake")
	f.BoolVar(&plan.AllowSessionMove, "allow-session-move", false,
		"proceed even if sessions are pinned to another version")
	f.BoolVarP(&watch, "watch", "w", false, "show the progress until it ends")
	_ = cmd.RegisterFlagCompletionFunc("strategy",
		cobra.FixedCompletions([]string{"rolling", "blue-green"}, cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

// permille reads a share such as 1% or 0.5%; empty: 0.
func permille(share string) (uint32, error) {
	if share == "" {
		return 0, nil
	}
	percent, found := strings.CutSuffix(share, "%")
	n, err := strconv.ParseFloat(percent, 64)
	if err != nil || !found || !(n >= 0.1 && n <= 100) {
		return 0, usagef("--max-errors %q must be a percentage between 0.1%% and 100%%, such as 1%%", share)
	}
	return uint32(math.Round(n * 10)), nil
}

func (a *app) startRollout(cmd *cobra.Command, group, model string, plan *pb.RolloutPlan, watch bool) error {
	var resp *pb.StartRolloutResponse
	err := a.with(cmd, moveTimeout, func(ctx context.Context, c *client.Client) error {
		if err := registerByName(ctx, c, group, model); err != nil {
			return err
		}
		target, _, err := getModel(ctx, c, model)
		if err != nil {
			return err
		}
		return c.Call(ctx, client.Once, func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
			resp, err = pb.NewModelServiceClient(cc).StartRollout(ctx, &pb.StartRolloutRequest{
				Group:  group,
				Target: target.GetRef(),
				Plan:   plan,
			})
			return err
		})
	})
	if err != nil {
		return fmt.Errorf("start a rollout of group %q to %s: %w", group, model, err)
	}
	if watch {
		return a.watchRollout(cmd, group, pb.RolloutPhase_ROLLOUT_PHASE_DONE)
	}
	return a.print(resp, func(t table) {
		t.line("group %s moves to %s: hactl rollout status %s --watch",
			group, modelText(resp.GetRollout().GetTarget()), group)
	})
}

// endOf is the end of a rollout that an order asks for.
func endOf(order pb.RolloutOrder) pb.RolloutPhase {
	switch order {
	case pb.RolloutOrder_ROLLOUT_ORDER_ABORT, pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK:
		return pb.RolloutPhase_ROLLOUT_PHASE_ROLLED_BACK
	case pb.RolloutOrder_ROLLOUT_ORDER_GIVE_UP:
		return pb.RolloutPhase_ROLLOUT_PHASE_FAILED
	}
	return pb.RolloutPhase_ROLLOUT_PHASE_DONE
}

func (a *app) steerCmd(use, short string, order pb.RolloutOrder) *cobra.Command {
	req := &pb.SteerRolloutRequest{Order: order}
	watch := false
	cmd := &cobra.Command{
		Use: use + " [GROUP]", Short: short, Args: cobra.MaximumNArgs(1), ValidArgsFunction: a.completeGroups,
		RunE: a.onGroup(changes, func(cmd *cobra.Command, group string) error {
			req.Group = group
			resp, err := call(a, cmd, client.Once, client.DefaultTimeout,
				unary(pb.NewModelServiceClient, pb.ModelServiceClient.SteerRollout, req))
			if err != nil {
				return fmt.Errorf("%s the rollout of group %q: %w",
					strings.ReplaceAll(use, "-", " "), req.GetGroup(), err)
			}
			if watch {
				return a.watchRollout(cmd, req.GetGroup(), endOf(order))
			}
			return a.print(resp, func(t table) { rolloutTable(t, &pb.GetRolloutResponse{Rollout: resp.GetRollout()}) })
		}),
	}
	if order != pb.RolloutOrder_ROLLOUT_ORDER_RESUME {
		cmd.Flags().StringVar(&req.Reason, "reason", "", "reason to show in the rollout status")
	}
	if order == pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK {
		cmd.Flags().BoolVar(&req.AllowSessionMove, "allow-session-move", false,
			"proceed even if the rollout is done and sessions are pinned to its version")
	}
	if order != pb.RolloutOrder_ROLLOUT_ORDER_PAUSE {
		cmd.Flags().BoolVarP(&watch, "watch", "w", false, "show the progress until it ends")
	}
	return cmd
}

func (a *app) rolloutStatusCmd() *cobra.Command {
	watch := false
	cmd := &cobra.Command{
		Use: "status [GROUP]", Short: "Show the newest rollout, and which model each instance should have and has",
		Args: cobra.MaximumNArgs(1), ValidArgsFunction: a.completeGroups,
		RunE: a.onGroup(reads, func(cmd *cobra.Command, group string) error {
			if watch {
				return a.watchRollout(cmd, group, pb.RolloutPhase_ROLLOUT_PHASE_DONE)
			}
			resp, err := call(a, cmd, client.Repeatable, client.DefaultTimeout, getRollout(group))
			if err != nil {
				return fmt.Errorf("show the rollout of group %q: %w", group, err)
			}
			return a.print(resp, func(t table) { rolloutStatus(t, resp) })
		}),
	}
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "show the progress until it ends")
	return cmd
}

func getRollout(group string) func(context.Context, grpc.ClientConnInterface) (*pb.GetRolloutResponse, error) {
	return unary(pb.NewModelServiceClient, pb.ModelServiceClient.GetRollout, &pb.GetRolloutRequest{Group: group})
}

func rolloutStatus(t table, resp *pb.GetRolloutResponse) {
	if resp.GetRollout() != nil {
		rolloutTable(t, resp)
		t.line("")
	}
	head := []any{"INSTANCE", "ROLE", "STATE", "DESIRED", "OBSERVED", "STEP"}
	if t.wide {
		head = append(head, "DESIRED DIGEST", "OBSERVED DIGEST")
	}
	t.head(append(head, prose("REASON"))...)
	for _, i := range resp.GetInstances() {
		cells := []any{
			i.GetNodeId(),
			roleText(i),
			enum("INSTANCE_STATE_", i.GetState()),
			modelText(i.GetDesired()),
			modelText(i.GetObserved()),
			describe.RolloutStep(i, resp.GetBakeLeftMs() > 0),
		}
		if t.wide {
			cells = append(cells, i.GetDesired().GetDigest(), i.GetObserved().GetDigest())
		}
		t.row(append(cells, prose(i.GetReason()))...)
	}
}

// rolloutTable shows a rollout without its instances.
func rolloutTable(t table, resp *pb.GetRolloutResponse) {
	r := resp.GetRollout()
	phase, why := describe.Rollout(resp)
	t.head("GROUP", "PHASE", "TO", "FROM", "STRATEGY", "STARTED", "ENDED", prose("REASON"))
	t.row(r.GetGroup(), phase, modelText(r.GetTarget()), modelText(r.GetPrevious()),
		strings.ReplaceAll(enum("ROLLOUT_STRATEGY_", r.GetPlan().GetStrategy()), "_", "-"),
		seconds(r.GetStartedUnixMs()), seconds(r.GetEndedUnixMs()), prose(why))
}

func roleText(i *pb.InstanceModel) string {
	if i.GetPrimary() {
		return "primary"
	}
	return "standby"
}
