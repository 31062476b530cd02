// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) historyCmd() *cobra.Command {
	var limit uint32
	var local bool
	var since string
	cmd := &cobra.Command{
		Use: "history [GROUP]", Short: "Show who was primary when, why it changed and how long it took",
		Long: `Show each change of the primary, its reason, and the downtime (TOOK). The downtime
and the cause in brackets are those of 'hactl availability'. -o wide adds the phases
that running nodes measured: detection, grant, promotion and announcement.
An outage that is ongoing or ended without a grant has the kind 'outage' and its
start time. It does not displace a change of the primary from --limit.
A canceled switchover has no number, and is listed only until its primary's node exits.
Each server's exits and removals from service follow, and the moves of the group's
spares, as far as their running nodes remember them. With the operator role, each
server's latest crash has its last lines. -o wide has those of its last five.`,
		Args: cobra.MaximumNArgs(1), ValidArgsFunction: a.completeGroups,
		RunE: func(cmd *cobra.Command, args []string) error {
			from, err := parseSince(since, time.Now())
			if err != nil {
				return err
			}
			if since != "" && !cmd.Flags().Changed("limit") {
				limit = hastate.MaxHistory
			}
			return a.onGroup(reads, func(cmd *cobra.Command, group string) error {
				return a.history(cmd, group, limit, from, local)
			})(cmd, args)
		},
	}
	cmd.Flags().StringVar(&since, "since", "",
		"only entries after this `time`, and without --limit all of them: "+
			"a duration such as 24h or 7d, a UTC date, or an RFC 3339 time")
	cmd.Flags().Uint32Var(&limit, "limit", 20, "maximum number of entries, newest first")
	cmd.Flags().BoolVar(&local, "local", false, "read from one node without a quorum; the result may be stale")
	return cmd
}

func (a *app) history(cmd *cobra.Command, group string, limit uint32, since int64, local bool) error {
	resp, old, err := read(a, cmd, local,
		func(ctx context.Context, cc grpc.ClientConnInterface, level pb.ReadLevel) (*pb.HistoryResponse, error) {
			return pb.NewGroupServiceClient(cc).History(ctx, &pb.HistoryRequest{
				Group:     group,
				Limit:     limit,
				Level:     level,
				AskOthers: !local,

				WithOutput: true,
			})
		})
	if err != nil {
		return fmt.Errorf("read history of group %q: %w", group, err)
	}
	if all := resp.GetTransitions(); since > 0 {
		before := func(t *pb.Transition) bool { return max(t.GetGrantedUnixMs(), t.GetEndedUnixMs()) < since }
		if n := len(all); n > 0 && !before(all[n-1]) && all[n-1].GetNumber() > 1 {
			why := fmt.Sprintf("a group keeps its last %d, and 'hactl availability' covers 400 days",
				hastate.MaxHistory)
			if n == int(limit) && n < hastate.MaxHistory {
				why = "raise or omit --limit"
			}
			a.notef("the period may have older entries than these: %s", why)
		}
		resp.Transitions = slices.DeleteFunc(all, before)
		resp.Cancelled = slices.DeleteFunc(resp.GetCancelled(), before)
		resp.SpareMoves = slices.DeleteFunc(resp.GetSpareMoves(), func(m *pb.SpareMove) bool {
			return m.GetUnixMs() < since
		})
		resp.ServerEvents = slices.DeleteFunc(resp.GetServerEvents(), func(e *pb.ServerEvent) bool {
			return e.GetReturnedUnixMs() != 0 && e.GetReturnedUnixMs() < since
		})
		resp.OtherOutages = slices.DeleteFunc(resp.GetOtherOutages(), func(o *pb.Outage) bool {
			return !o.GetOngoing() && o.GetStartUnixMs()+int64(o.GetDownMs()) < since
		})
	}
	return cmp.Or(a.print(resp, func(t table) {
		historyTable(t, describe.Events(resp, int(limit)))
		serverEventsTable(t, resp.GetServerEvents())
		spareMovesTable(t, resp.GetSpareMoves())
	}), old)
}

var detail = describe.TransitionDetail

func transitionsTable(t table, transitions []*pb.Transition) {
	events := make([]describe.Event, len(transitions))
	for i, tr := range transitions {
		events[i].Transition = tr
	}
	historyTable(t, events)
}

// outageRow is the row of an outage that no transition ended.
func outageRow(t table, o *pb.Outage) {
	outcome, why := "ended", "ended without a new grant"
	if o.GetOngoing() {
		outcome, why = "ongoing", "no primary is serving"
	}
	cells := []any{"", stamp(o.GetStartUnixMs()), "outage", outcome, "", "", "", millis(o.GetDownMs())}
	if t.wide {
		cells = append(cells, "", "", "", "", "")
	}
	t.row(append(cells, prose(why+" ["+enum("OUTAGE_CAUSE_", o.GetCause())+"]"))...)
}

func historyTable(t table, events []describe.Event) {
	head := []any{"#", "GRANTED", "KIND", "OUTCOME", "FROM", "TO", "EPOCH", "TOOK"}
	if t.wide {
		head = append(head, "DETECT", "GRANT", "PROMOTE", "SERVE", "NOTICED BY")
	}
	t.head(append(head, prose("REASON"))...)
	for _, e := range events {
		tr := e.Transition
		outage := e.Outage
		if tr == nil {
			outageRow(t, outage)
			continue
		}
		why := describe.TransitionReason(tr)
		if outage != nil && !outage.GetPlanned() {
			why += " [" + enum("OUTAGE_CAUSE_", outage.GetCause()) + "]"
		}
		number := ""
		if tr.GetNumber() > 0 { // what was cancelled has none
			number = strconv.FormatUint(tr.GetNumber(), 10)
		}
		cells := []any{
			number,
			stamp(e.UnixMs()),
			enum("TRANSITION_KIND_", tr.GetKind()),
			enum("TRANSITION_OUTCOME_", tr.GetOutcome()),
			tr.GetFrom(),
			tr.GetTo(),
			tr.GetEpoch(),
			millis(describe.Downtime(tr, outage)),
		}
		if t.wide {
			cells = append(
				cells,
				millis(tr.GetDetectMs()),
				millis(tr.GetGrantMs()),
				millis(tr.GetPromoteMs()),
				millis(tr.GetServeMs()),
				tr.GetDetectedBy(),
			)
		}
		t.row(append(cells, prose(why))...)
	}
}
