// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// watchEvery is how often the progress is asked for, watchPatience how long a cluster
	// may not answer meanwhile.
	watchEvery, watchPatience = 300 * time.Millisecond, 30 * time.Second
)

// watchRollout prints a line whenever a rollout has come further, until it ends. It is a failure if
// that is not the end that was asked for, or has not come when the time is up.
func (a *app) watchRollout(cmd *cobra.Command, group string, wanted pb.RolloutPhase) error {
	ended := false
	err := a.stream(cmd, func(ctx context.Context, c *client.Client) error {
		err := a.followRollout(ctx, c, group, wanted)
		ended = err == nil
		return err
	})
	if err == nil && !ended {
		return adviceError{
			fmt.Errorf("the rollout of group %q is still in progress", group),
			"it continues: hactl rollout status " + group + " --watch",
		}
	}
	return err
}

func (a *app) followRollout(ctx context.Context, c *client.Client, group string, wanted pb.RolloutPhase) error {
	tick := time.NewTicker(watchEvery)
	defer tick.Stop()
	last := ""
	said := ""
	baked := false
	for {
		resp, err := a.lookAtRollout(ctx, c, group)
		if err != nil {
			return fmt.Errorf("watch the rollout of group %q: %w", group, err)
		}
		r := resp.GetRollout()
		if r == nil {
			return fmt.Errorf("%w: group %q has had no rollout: start one with hactl rollout start",
				hastate.ErrNotFound, group)
		}
		bakes := resp.GetBakeLeftMs() > 0
		if line := describe.RolloutProgress(
			resp,
		); line != last || describe.RolloutReason(r) != said ||
			bakes && !baked {
			last = line
			if bakes {
				line += ", " + describe.Bake(resp.GetBakeLeftMs())
			}
			before := said
			// Once: it is long, and the same for the rest of the way.
			if said = describe.RolloutReason(r); said != "" && said != before {
				line += " (" + said + ")"
			}
			err := a.printLine(resp, func(w io.Writer) error {
				_, err := fmt.Fprintln(w, oneLine(line))
				return err
			})
			if err != nil {
				return err
			}
		}
		baked = bakes
		how := "was rolled back"
		switch r.GetPhase() {
		case wanted, pb.RolloutPhase_ROLLOUT_PHASE_DONE:
			return nil
		case pb.RolloutPhase_ROLLOUT_PHASE_FAILED:
			how = "failed, and so did the rollback"
			fallthrough
		case pb.RolloutPhase_ROLLOUT_PHASE_ROLLED_BACK:
			return adviceError{
				fmt.Errorf("%w: the rollout of group %q to %s %s: %s",
					hastate.ErrPrecondition, group, modelText(r.GetTarget()), how, r.GetReason()),
				"the group wants " + modelText(r.GetPrevious()) + " again: see hactl rollout status " + group +
					", and hactl history " + group + " for the last lines of a server that has exited",
			}
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err() // interrupted, or the time given is up: the rollout goes on
		}
	}
}

func (a *app) lookAtRollout(ctx context.Context, c *client.Client, group string) (*pb.GetRolloutResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, watchPatience)
	defer cancel()
	return callOn(ctx, c, client.Repeatable, getRollout(group))
}
