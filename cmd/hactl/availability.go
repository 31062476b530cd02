// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) availabilityCmd() *cobra.Command {
	var since, until, percent string
	var local bool
	cmd := &cobra.Command{
		Use: "availability [GROUP]", Short: "Show a group's availability, its outages by cause and its error budget",
		Long: `Show the share of the recorded time in which the group had a serving primary,
and how many requests the gates served, saved and failed. For a balanced group,
the report starts with the share in which any server could serve.
Downtime includes lost quorums and times when all nodes were off. Time without a
record is unknown, and counts neither as up nor as down. The cluster keeps 400 days.
-o wide also lists the newest outages and each day since the record began.`,
		Example: "  hactl availability chat --since 7d --objective 99.9",
		Args:    cobra.MaximumNArgs(1), ValidArgsFunction: a.completeGroups,
		RunE: func(cmd *cobra.Command, args []string) error {
			now := time.Now()
			to, err := parseTime("--until", until, now)
			if err != nil {
				return err
			}
			base := now
			if to != 0 && !cmd.Flags().Changed("since") {
				base = time.UnixMilli(min(to, now.UnixMilli()))
			}
			from, err := parseSince(since, base)
			if err != nil {
				return err
			}
			if from >= now.UnixMilli() {
				return usagef("--since %s is not in the past", since)
			}
			if until != "" && to <= from {
				return usagef("--until %s is not after --since %s", until, since)
			}
			var objective float64
			if cmd.Flags().Changed("objective") {
				if objective, err = parseObjective(percent); err != nil {
					return err
				}
			}
			return a.onGroup(reads, func(cmd *cobra.Command, group string) error {
				// The API takes 0 for its default period, but here it means all time.
				return a.availability(
					cmd,
					&pb.GetAvailabilityRequest{
						Group:            group,
						SinceUnixMs:      max(from, 1),
						UntilUnixMs:      to,
						ObjectivePercent: objective,
					},
					local,
				)
			})(cmd, args)
		},
	}
	f := cmd.Flags()
	f.StringVar(&since, "since", "30d",
		"start at this `time`: a duration such as 24h or 7d, a UTC date, or an RFC 3339 time")
	f.StringVar(&until, "until", "", "end at this `time`, in the formats of --since (default: now)")
	f.StringVar(&percent, "objective", "", "show the error budget for this availability `percent`, such as 99.9")
	f.BoolVar(&local, "local", false, "read from one node without a quorum; the result may be stale")
	return cmd
}

// parseObjective reads a percentage. It refuses 0.999, which would allow a thousand times the
// intended downtime.
func parseObjective(text string) (float64, error) {
	percent, err := strconv.ParseFloat(strings.TrimSuffix(strings.TrimSpace(text), "%"), 64)
	if valid := percent >= 1 && percent < 100; err != nil || !valid {
		return 0, usagef("--objective %s is not a percentage from 1 to below 100, such as 99.9", text)
	}
	return percent, nil
}

func (a *app) availability(cmd *cobra.Command, req *pb.GetAvailabilityRequest, local bool) error {
	resp, stale, err := read(a, cmd, local,
		func(
			ctx context.Context,
			cc grpc.ClientConnInterface,
			level pb.ReadLevel,
		) (*pb.GetAvailabilityResponse, error) {
			req.Level = level
			return pb.NewAvailabilityServiceClient(cc).GetAvailability(ctx, req)
		})
	if err != nil {
		return fmt.Errorf("read availability of group %q: %w", req.GetGroup(), err)
	}
	return cmp.Or(a.print(resp, func(t table) { availabilityTable(t, resp) }), stale)
}

func availabilityTable(t table, r *pb.GetAvailabilityResponse) {
	all := r.GetTotals()
	t.row("Group:", r.GetGroup())
	t.row("Period:", seconds(r.GetSinceUnixMs())+" to "+seconds(r.GetUntilUnixMs()))
	if pool := r.GetPool(); pool != nil {
		poolRows(t, pool)
		requestRows(t, r.GetRequests())
		t.line("")
		t.line("The primary alone, which balanced requests do not need:")
	}
	t.row("Availability:", percentUp(all))
	t.row("Up:", longMillis(all.GetUpMs()))
	t.row("Down, unplanned:", longMillis(all.GetUnplannedDownMs())+" in "+counted(all.GetUnplannedOutages(), "outage"))
	t.row("Down, planned:", longMillis(all.GetPlannedDownMs())+" in "+counted(all.GetPlannedOutages(), "outage"))
	t.row("Unknown:", longMillis(all.GetUnknownMs()))
	if r.GetPool() == nil {
		requestRows(t, r.GetRequests())
	}
	if all.GetUnplannedOutages() > 0 {
		t.row("MTTF:", longMillis(r.GetMttfMs()))
		t.row("MTTR:", longMillis(r.GetMttrMs()))
	}
	if b := r.GetBudget(); b != nil {
		t.row("Error budget:", budgetText(b))
	}
	if o := r.GetOutages(); len(o) > 0 && o[0].GetOngoing() {
		t.row("Down now:", "since "+seconds(o[0].GetStartUnixMs()))
	}
	if len(r.GetCauses()) > 0 {
		t.line("")
		t.head("CAUSE", "PLANNED", "OUTAGES", "DOWNTIME")
		for _, c := range r.GetCauses() {
			t.row(enum("OUTAGE_CAUSE_", c.GetCause()), yesNo(c.GetPlanned()), c.GetOutages(), longMillis(c.GetDownMs()))
		}
	}
	if t.wide {
		availabilityDetails(t, r)
	}
}

// poolRows shows what the clients of a balanced group had.
func poolRows(t table, pool *pb.PoolAvailability) {
	all := pool.GetTotals()
	down := all.GetUnplannedDownMs() + all.GetPlannedDownMs()
	outages := all.GetUnplannedOutages() + all.GetPlannedOutages()
	t.row("Available to clients:", percentUp(all))
	t.row("Without any server:", longMillis(down)+" in "+counted(outages, "outage"))
	if b := pool.GetBudget(); b != nil {
		t.row("Clients' error budget:", budgetText(b))
	}
	if o := pool.GetOutages(); len(o) > 0 && o[0].GetOngoing() {
		t.row("No server now:", "since "+seconds(o[0].GetStartUnixMs()))
	}
}

func requestRows(t table, q *pb.RequestPeriod) {
	if proto.Size(q.GetCounts()) > 0 {
		t.row("Requests:", describe.Requests(q.GetCounts()))
		t.row("Requests counted:", seconds(q.GetStartUnixMs())+" to "+seconds(q.GetEndUnixMs()))
	}
}

func budgetText(b *pb.ErrorBudget) string {
	left := longMillis(uint64(max(b.GetLeftMs(), 0))) + " left"
	if b.GetLeftMs() < 0 {
		left = "exceeded by " + longMillis(uint64(-b.GetLeftMs()))
	}
	return fmt.Sprintf("%s (%v%% allows %s in the recorded time)",
		left, b.GetObjectivePercent(), longMillis(b.GetAllowedMs()))
}

func availabilityDetails(t table, r *pb.GetAvailabilityResponse) {
	if len(r.GetOutages()) > 0 {
		t.line("")
		t.head("START", "DOWNTIME", "CAUSE")
		for _, o := range r.GetOutages() {
			t.row(stamp(o.GetStartUnixMs()), longMillis(o.GetDownMs()), enum("OUTAGE_CAUSE_", o.GetCause()))
		}
	}
	t.line("")
	t.head("DAY", "AVAILABILITY", "UNPLANNED", "PLANNED", "UNKNOWN")
	recorded := func(d *pb.AvailabilityDay) bool {
		return d.GetTotals() != nil && d.GetTotals().AvailabilityPercent != nil
	}
	for _, day := range r.GetDays()[max(0, slices.IndexFunc(r.GetDays(), recorded)):] {
		d := day.GetTotals()
		t.row(time.UnixMilli(day.GetStartUnixMs()).UTC().Format(time.DateOnly), percentUp(d),
			longMillis(d.GetUnplannedDownMs()), longMillis(d.GetPlannedDownMs()), longMillis(d.GetUnknownMs()))
	}
}

// percentUp rounds down, so that a period with downtime never shows 100%.
func percentUp(t *pb.AvailabilityTotals) string {
	if t == nil || t.AvailabilityPercent == nil {
		return "unknown"
	}
	return fmt.Sprintf("%.4f%%", math.Floor(t.GetAvailabilityPercent()*1e4+1e-7)/1e4)
}

// longMillis shows a duration that may last days.
func longMillis(ms uint64) string {
	const minute, day = 60_000, 24 * 60 * 60_000
	if ms >= minute {
		ms -= ms % 1000
	}
	if ms < day {
		return millis(ms)
	}
	if ms%day == 0 {
		return fmt.Sprintf("%dd", ms/day)
	}
	return fmt.Sprintf("%dd%s", ms/day, millis(ms%day))
}
