// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) leaderCmd() *cobra.Command {
	show := &cobra.Command{
		Use: "show", Short: "Show the Raft leader", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.showLeader(cmd) },
	}
	var to string
	transfer := &cobra.Command{
		Use: "transfer", Short: "Transfer Raft leadership to another node; primaries do not move", Args: leaderByFlag,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.transferLeader(cmd, to) },
	}
	a.nodeFlag(transfer, "to", &to, "`node` to lead (default: the most up-to-date voter)")
	return noun("leader", "Show or transfer Raft leadership", show, transfer)
}

// leaderByFlag takes no words, and says where the node belongs that people name by one.
func leaderByFlag(cmd *cobra.Command, args []string) error {
	if len(args) == 1 {
		return usageError{
			adviceError{
				fmt.Errorf("%q: the node to lead is named by --to", args[0]),
				fmt.Sprintf("%s --to %s", cmd.CommandPath(), args[0]),
			},
		}
	}
	return cobra.NoArgs(cmd, args)
}

func (a *app) showLeader(cmd *cobra.Command) error {
	resp, err := a.askStatus(cmd, &pb.StatusRequest{})
	if err != nil {
		return err
	}
	if resp.GetLeaderId() == "" {
		return &hastate.NotLeaderError{}
	}
	contact := "unknown"
	if resp.GetLeaderKnown() {
		contact = millis(resp.GetLeaderContactMs())
	}
	return a.print(resp, func(t table) {
		t.head("LEADER", "ADDRESS", "TERM", "CONTACT")
		t.row(resp.GetLeaderId(), resp.GetLeaderAddress(), resp.GetHeader().GetTerm(), contact)
	})
}

func (a *app) transferLeader(cmd *cobra.Command, to string) error {
	resp, err := call(a, cmd, client.Once, client.DefaultTimeout,
		unary(pb.NewClusterServiceClient, pb.ClusterServiceClient.TransferLeadership, &pb.TransferLeadershipRequest{
			To: to,
		}))
	if err != nil {
		return fmt.Errorf("transfer leadership: %w", err)
	}
	return a.print(resp, func(t table) { t.line("%s leads", resp.GetLeaderId()) })
}
