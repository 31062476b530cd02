// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/primary/spare"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// drillSpares has each spare of a group started once, and waits for the results.
func (a *app) drillSpares(cmd *cobra.Command, group string) error {
	req := &pb.StartDrillRequest{Group: group, StartSpares: true}
	started, err := call(a, cmd, client.Repeatable, client.DefaultTimeout,
		unary(pb.NewDrillServiceClient, pb.DrillServiceClient.StartDrill, req))
	if err != nil {
		return fmt.Errorf("cannot start the spares of group %q: %w", group, err)
	}
	ctx, cancel := a.within(cmd, drillTimeout)
	defer cancel()
	waited := a.tell(ctx, "for the spares to start; a GPU that is in use delays that")
	var done []*pb.Spare
	for len(done) < len(started.GetStandbys()) && retry.Sleep(ctx, 250*time.Millisecond) == nil {
		st, _ := callOn(ctx, a.client, client.Repeatable,
			unary(pb.NewClusterServiceClient, pb.ClusterServiceClient.Status, &pb.StatusRequest{AskOthers: true}))
		done = slices.DeleteFunc(spare.All(st), func(s *pb.Spare) bool {
			return s.GetGroup() != group || s.GetTrialDue() || s.GetHolds() && s.GetState() != spare.Serving
		})
	}
	waited()
	if ctx.Err() != nil {
		return adviceError{
			fmt.Errorf("stopped waiting for the spares: %w", ctx.Err()),
			"they start when their GPUs are free: see hactl status",
		}
	}
	var failures []error
	for _, s := range done {
		if why := s.GetFailure(); why != "" {
			failures = append(failures, adviceError{
				fmt.Errorf("the spare %s does not start: %s", s.GetNodeId(), why),
				"see its last lines in hactl history " + group,
			})
		}
	}
	return errors.Join(append(failures, a.print(&pb.Standbys{Group: group, Spares: done}, func(t table) {
		t.head("SPARE", "STATE", prose("REASON"))
		for _, s := range done {
			t.row(s.GetNodeId(), s.GetState(), prose(s.GetReason()))
		}
	}))...)
}
