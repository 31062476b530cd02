// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) historyCmd() *cobra.Command {
	var limit uint32
	var local bool
	cmd := &cobra.Command{
		Use: "history [GROUP]", Short: "Show who was primary when, why it changed and how long it took",
		Long: `Show each change of the primary, its reason, and the downtime (TOOK). -o wide splits
the downtime into detection, grant, promotion and announcement. Only time during
which nodes were running is measured; if all were down, REASON says since when.
A canceled switchover has no number, and is listed only until its primary's node exits.`,
		Args: cobra.MaximumNArgs(1), ValidArgsFunction: a.completeGroups,
		RunE: a.onGroup(reads, func(cmd *cobra.Command, group string) error { return a.history(cmd, group, limit, local) }),
	}
	cmd.Flags().Uint32Var(&limit, "limit", 20, "maximum number of entries, newest first")
	cmd.Flags().BoolVar(&local, "local", false, "read from one node without a quorum; the result may be stale")
	return cmd
}

func (a *app) history(cmd *cobra.Command, group string, limit uint32, local bool) error {
	resp, old, err := read(a, cmd, local,
		func(ctx context.Context, cc grpc.ClientConnInterface, level pb.ReadLevel) (*pb.HistoryResponse, error) {
			return pb.NewGroupServiceClient(cc).History(ctx, &pb.HistoryRequest{Group: group, Limit: limit, Level: level})
		})
	if err != nil {
		return fmt.Errorf("read history of group %q: %w", group, err)
	}
	return cmp.Or(a.print(resp, func(t table) { transitionsTable(t, withCancelled(resp, int(limit))) }), old)
}

// withCancelled are the transitions and, where they belong, the switchovers that were cancelled: after the grant of their epoch, whatever
// the clocks of the nodes say.
func withCancelled(resp *pb.HistoryResponse, limit int) []*pb.Transition {
	all := slices.Concat(resp.GetCancelled(), resp.GetTransitions())
	slices.SortStableFunc(all, func(a, b *pb.Transition) int { return cmp.Compare(b.GetEpoch(), a.GetEpoch()) })
	return all[:min(len(all), max(limit, len(resp.GetTransitions())))]
}

func transitionsTable(t table, transitions []*pb.Transition) {
	head := []any{"#", "GRANTED", "KIND", "OUTCOME", "FROM", "TO", "EPOCH", "TOOK"}
	if t.wide {
		head = append(head, "DETECT", "GRANT", "PROMOTE", "SERVE", "NOTICED BY")
	}
	t.head(append(head, prose("REASON"))...)
	for _, tr := range transitions {
		why := tr.GetReason()
		if more := detail(tr); more != "" {
			why = strings.TrimPrefix(why+"; "+more, "; ")
		}
		number := ""
		if tr.GetNumber() > 0 { // what was cancelled has none
			number = strconv.FormatUint(tr.GetNumber(), 10)
		}
		cells := []any{
			number, stamp(cmp.Or(tr.GetGrantedUnixMs(), tr.GetEndedUnixMs())), enum("TRANSITION_KIND_", tr.GetKind()), enum("TRANSITION_OUTCOME_", tr.GetOutcome()),
			tr.GetFrom(), tr.GetTo(), tr.GetEpoch(), millis(tr.GetDetectMs() + tr.GetGrantMs() + tr.GetPromoteMs() + tr.GetServeMs()),
		}
		if t.wide {
			cells = append(cells, millis(tr.GetDetectMs()), millis(tr.GetGrantMs()), millis(tr.GetPromoteMs()), millis(tr.GetServeMs()), tr.GetDetectedBy())
		}
		t.row(append(cells, prose(why))...)
	}
}

// detail is why a transition ended as it did. Both the node of the instance and the log say that a promotion has failed.
func detail(tr *pb.Transition) string {
	const failed = "promotion failed: "
	if rest, ok := strings.CutPrefix(tr.GetDetail(), failed); ok {
		return failed + strings.TrimPrefix(rest, failed)
	}
	return tr.GetDetail()
}
