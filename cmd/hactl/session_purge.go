// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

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
	Matched   uint64   `json:"matched"`
	DryRun    bool     `json:"dry_run"`
	Erased    []string `json:"erased"`
	NotErased []string `json:"not_erased"`
}

func (s *sessionNoun) purgeCmd() *cobra.Command {
	var req pb.PurgeSessionsRequest
	var labels []string
	var wait bool
	cmd := &cobra.Command{
		Use:   "purge --label KEY=VALUE",
		Short: "Delete sessions by label and erase their bytes from all members",
		Args:  cobra.NoArgs,
		Long: `Delete the sessions that have all the labels, in all groups unless --group is given. Each
member then rewrites its files without any deleted session. With --wait, the exit code is 0
only when all members have finished. Backups are not changed. The default timeout is 10m.`,
		Example: "  hactl session purge --label user=42 --wait",
		RunE: func(cmd *cobra.Command, _ []string) error {
			selector, err := parseSelector(labels)
			if err != nil {
				return err
			}
			req.Group = s.group
			req.Selector = selector
			return s.purge(cmd, &req, wait)
		},
	}
	f := cmd.Flags()
	f.StringArrayVar(&labels, "label", nil, "`key=value` that a session must have; repeatable or comma-separated")
	f.BoolVar(&req.DryRun, "dry-run", false, "only count the matching sessions")
	f.BoolVar(&wait, "wait", false, "return when the bytes are in no file of any member")
	return cmd
}

// parseSelector reads --label values with the parser of "session put", so that the same text means
// the same labels. A selector that no session can match would look like a successful erasure.
func parseSelector(values []string) ([]string, error) {
	var selector []string
	seen := map[string]bool{}
	for _, text := range values {
		var flags pflag.FlagSet
		labels := flags.StringToString("label", nil, "")
		if err := flags.Set("label", text); err != nil {
			return nil, usageError{err}
		}
		for _, key := range slices.Sorted(maps.Keys(*labels)) {
			// The parser keeps only the last value of a key.
			repeated := strings.Count(","+text, ","+key+"=") > 1
			if seen[key] || repeated {
				return nil, usagef("--label names the key %q twice, but a session must have all the labels: "+
					"run one purge for each value",
					key)
			}
			seen[key] = true
			selector = append(selector, key+"="+(*labels)[key])
		}
	}
	if len(selector) == 0 {
		return nil, usagef("session purge needs --label")
	}
	return selector, nil
}

func (s *sessionNoun) purge(cmd *cobra.Command, req *pb.PurgeSessionsRequest, wait bool) error {
	resp, err := call(s.app, cmd, client.Once, purgeTimeout,
		unary(pb.NewErasureServiceClient, pb.ErasureServiceClient.PurgeSessions, req))
	if err != nil {
		return fmt.Errorf("purge sessions: %w", err)
	}
	result := purgeResult{
		Matched:   resp.GetMatched(),
		DryRun:    req.GetDryRun(),
		Erased:    []string{},
		NotErased: []string{},
	}
	if wait && !result.DryRun {
		err = s.awaitErasure(cmd, resp.GetIndex(), &result)
	}
	return cmp.Or(s.printValue(result, func(t table) {
		switch {
		case result.DryRun:
			t.line("%d would be deleted", result.Matched)
		case !wait:
			t.line("%d deleted; the members erase their files in the background", result.Matched)
		default:
			t.line("%d deleted; erased on %s", result.Matched, cmp.Or(strings.Join(result.Erased, ", "), "no member"))
		}
	}), err)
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
