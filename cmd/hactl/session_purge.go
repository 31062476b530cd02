// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	purgeTimeout = 10 * time.Minute
	erasurePoll  = 250 * time.Millisecond
	// erasureDownAfter is how long a member must be unreachable before --wait gives up on it.
	erasureDownAfter = 3 * time.Second
)

// purgeResult is what purge prints. Erased and NotErased are empty without --wait.
type purgeResult struct {
	Matched        uint64   `json:"matched"`
	DryRun         bool     `json:"dry_run"`
	NothingToErase bool     `json:"nothing_to_erase"`
	Erased         []string `json:"erased"`
	NotErased      []string `json:"not_erased"`
}

func (s *sessionNoun) purgeCmd() *cobra.Command {
	var req pb.PurgeSessionsRequest
	var flags selectorFlags
	var wait bool
	cmd := &cobra.Command{
		Use:   "purge --label KEY=VALUE",
		Short: "Delete sessions by label and erase their bytes from all members",
		Args:  cobra.NoArgs,
		Long: `Delete the sessions that have all the labels, in all groups unless --group is given. With
--selector or --selectors-from, delete those that match any of many selectors, in one pass.

Each member then rewrites its files without any deleted session. If no session matches, not
even a deleted one that still awaits erasure, nothing is rewritten. With --wait, the exit code
is 0 only when all members have finished. Backups are not changed, but a restore repeats the
purge. The default timeout is 10m.`,
		Example: "  hactl session purge --label user=42 --wait\n" +
			"  hactl session purge --selector user=42 --selector user=43,tenant=a\n" +
			"  hactl session purge --selectors-from users.txt --wait",
		RunE: func(cmd *cobra.Command, _ []string) error {
			selectors, err := s.readSelectors(flags)
			switch {
			case err != nil:
				return err
			case len(selectors) == 0 && !req.GetEraseDeleted():
				return usagef("session purge needs --label, --selector, --selectors-from or --erase-deleted")
			case len(selectors) == 1:
				req.Selector = selectors[0].GetSelector()
			default:
				req.AnyOf = selectors
			}
			req.Group = s.group
			return s.purge(cmd, &req, wait)
		},
	}
	f := cmd.Flags()
	f.StringArrayVar(&flags.labels, "label", nil,
		"`key=value` that a session must have; repeatable or comma-separated")
	f.StringArrayVar(&flags.selectors, "selector", nil,
		"comma-separated `labels` that a session must have; if repeated, any one selector is enough")
	f.StringArrayVar(
		&flags.files,
		"selectors-from",
		nil,
		"`file` with one selector on each line, or - for standard input",
	)
	f.BoolVar(&req.EraseDeleted, "erase-deleted", false, "erase all deleted sessions, even if nothing matches")
	f.BoolVar(&req.DryRun, "dry-run", false, "only count the matching sessions")
	f.BoolVar(&wait, "wait", false, "return when the bytes are in no file of any member")
	return cmd
}

func (s *sessionNoun) purge(cmd *cobra.Command, req *pb.PurgeSessionsRequest, wait bool) error {
	resp, err := call(s.app, cmd, client.Once, purgeTimeout,
		unary(pb.NewErasureServiceClient, pb.ErasureServiceClient.PurgeSessions, req))
	if err != nil {
		return fmt.Errorf("purge sessions: %w", err)
	}
	s.noteUnmatched(req.GetAnyOf(), resp.GetMatchedBySelector())

	result := purgeResult{
		Matched:        resp.GetMatched(),
		DryRun:         req.GetDryRun(),
		NothingToErase: resp.GetNothingToErase(),
		Erased:         []string{},
		NotErased:      []string{},
	}
	// Even with nothing to erase, a member may not have finished the purge before.
	waits := wait && resp.GetIndex() > 0
	if waits {
		err = s.awaitErasure(cmd, resp.GetIndex(), &result)
	}
	return cmp.Or(s.printValue(result, func(t table) {
		switch {
		case result.DryRun:
			t.line("%d would be deleted", result.Matched)
		case waits:
			t.line("%d deleted; erased on %s", result.Matched, cmp.Or(strings.Join(result.Erased, ", "), "no member"))
		case result.NothingToErase:
			t.line("0 deleted; nothing matches, so no file is rewritten")
		default:
			t.line("%d deleted; the members erase their files in the background", result.Matched)
		}
	}), err)
}

// noteUnmatched points out selectors that may be mistyped, which the total would hide.
func (s *sessionNoun) noteUnmatched(selectors []*pb.PurgeSelector, matched []uint64) {
	var unmatched []string
	for i, selector := range selectors {
		if i < len(matched) && matched[i] == 0 {
			unmatched = append(unmatched, strings.Join(selector.GetSelector(), ","))
		}
	}
	if len(unmatched) > 0 {
		s.notef("no session matches %d of the %d selectors, such as %q", len(unmatched), len(selectors), unmatched[0])
	}
}

// awaitErasure polls until each member has finished or is down.
func (s *sessionNoun) awaitErasure(cmd *cobra.Command, index uint64, result *purgeResult) error {
	var members []*pb.MemberErasure
	err := s.with(cmd, purgeTimeout, func(ctx context.Context, c *client.Client) error {
		lastSeen := map[string]time.Time{}
		started := time.Now()
		for {
			resp, err := callOn(ctx, c, client.Repeatable,
				unary(pb.NewErasureServiceClient, pb.ErasureServiceClient.GetErasure, &pb.GetErasureRequest{
					Index: index,
				}))
			if err != nil {
				return err
			}
			members = resp.GetMembers()
			pending := false
			for _, m := range members {
				if !m.GetDown() {
					lastSeen[m.GetNodeId()] = time.Now()
				}
				pending = pending ||
					!m.GetErased() && time.Since(cmp.Or(lastSeen[m.GetNodeId()], started)) < erasureDownAfter
			}
			if !pending {
				return nil
			}
			if err := retry.Sleep(ctx, erasurePoll); err != nil {
				return err
			}
		}
	})
	var reasons []string
	for _, m := range members {
		if m.GetErased() {
			result.Erased = append(result.Erased, m.GetNodeId())
			continue
		}
		result.NotErased = append(result.NotErased, m.GetNodeId())
		state := map[bool]string{true: " is down", false: " has not finished"}[m.GetDown()]
		reasons = append(reasons, strings.TrimSuffix(m.GetNodeId()+state+": "+m.GetError(), ": "))
	}
	if err != nil {
		reasons = slices.Insert(reasons, 0, err.Error())
	}
	if len(reasons) == 0 {
		return nil
	}
	return adviceError{
		fmt.Errorf("the sessions are deleted, but not yet erased everywhere: %s", strings.Join(reasons, "; ")),
		"each member erases when it can: run this command again to confirm. " +
			"If a member is lost, remove it and destroy its disk",
	}
}
