// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/hastate/hastate/internal/base/input"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// auditPage is the largest page that a node returns.
const auditPage = 1000

func (a *app) auditCmd() *cobra.Command {
	var since, by string
	var limit uint32
	var local bool
	cmd := &cobra.Command{
		Use: "audit", Short: "Show who changed the cluster, from where, and with what outcome", Args: cobra.NoArgs,
		Long: `Show the administrative changes, newest first. The cluster keeps the last 10,000.
Refused calls and snapshot downloads are only in the nodes' logs, as "audit" lines.`,
		Example: "  hactl audit --since 7d --by deploy-bot -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			from, err := parseSince(since, time.Now())
			if err != nil {
				return err
			}
			return a.audit(cmd, &pb.ListAuditRequest{SinceUnixMs: from, Who: by}, int(limit), local)
		},
	}
	f := cmd.Flags()
	f.StringVar(&since, "since", "",
		"only entries after this `time`: a duration such as 24h or 7d, a UTC date, or an RFC 3339 time")
	f.StringVar(&by, "by", "", "only entries of the certificate with this `name`")
	f.Uint32Var(&limit, "limit", 100, "maximum number of entries; 0 for all")
	f.BoolVar(&local, "local", false, "read from one node without a quorum; the result may be stale")
	return cmd
}

// parseSince returns a --since value in Unix milliseconds, 0 if it is empty.
func parseSince(text string, now time.Time) (int64, error) { return parseTime("--since", text, now) }

func parseTime(flag, text string, now time.Time) (int64, error) {
	if text = strings.TrimSpace(text); text == "" {
		return 0, nil
	}
	if d, err := input.Duration(text); err == nil {
		return max(now.Add(-d.Abs()).UnixMilli(), 0), nil
	}
	for _, layout := range []string{time.RFC3339, time.DateTime, time.DateOnly} {
		if t, err := time.Parse(layout, text); err == nil {
			return max(t.UnixMilli(), 0), nil
		}
	}
	return 0, usagef("%s %q is not a duration (24h, 7d), a date (2026-01-31) or an RFC 3339 time", flag, text)
}

func (a *app) audit(cmd *cobra.Command, req *pb.ListAuditRequest, limit int, local bool) error {
	all := &pb.ListAuditResponse{}
	var stale error
	for more := true; more; more = all.Next != 0 && (limit == 0 || len(all.Entries) < limit) {
		req.Before = all.Next
		req.Limit = auditPage
		if limit > 0 {
			req.Limit = uint32(min(auditPage, limit-len(all.Entries)))
		}
		page, old, err := read(a, cmd, local || stale != nil,
			func(ctx context.Context, cc grpc.ClientConnInterface, level pb.ReadLevel) (*pb.ListAuditResponse, error) {
				req.Level = level
				return pb.NewAuditServiceClient(cc).ListAudit(ctx, req)
			})
		if err != nil {
			return fmt.Errorf("read the audit trail: %w", err)
		}
		all.Entries = append(all.Entries, page.GetEntries()...)
		all.Next = page.GetNext()
		stale = cmp.Or(stale, old)
	}
	if all.Next != 0 {
		a.notef("older entries may exist: raise --limit, or use --limit 0 for all")
	}
	return cmp.Or(a.print(all, func(t table) {
		t.head("TIME", "WHO", "ROLE", "FROM", "NODE", "ACTION", "OUTCOME", prose("TARGET"))
		for _, e := range all.Entries {
			t.row(
				seconds(e.GetUnixMs()), e.GetWho(), e.GetRole(), e.GetFrom(), e.GetNode(), e.GetAction(),
				e.GetOutcome(), prose(e.GetTarget()),
			)
		}
	}), stale)
}
