// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (s *sessionNoun) deleteCmd() *cobra.Command {
	var req pb.DeleteRequest
	var prefix string
	var yes bool
	cmd := &cobra.Command{
		Use: "delete ID... | --prefix PREFIX", Short: "Delete sessions; a missing session is not an error",
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case prefix == "" && len(args) == 0:
				return usagef("session delete needs ids or --prefix")
			case prefix != "" && len(args) > 0:
				return usagef("ids and --prefix cannot be used together")
			case (prefix != "" || len(args) > 1) && req.GetIfRevision() > 0:
				return usagef("--if-revision needs exactly one id")
			}
			if prefix != "" {
				return s.deletePrefix(cmd, prefix, req.GetEpoch(), yes)
			}
			if len(args) > 1 {
				if err := s.choose(cmd, changes); err != nil {
					return err
				}
				err := s.confirm(yes, fmt.Sprintf("delete %d sessions of group %q?", len(args), s.group))
				if err != nil {
					return err
				}
			}
			return s.deleteAll(cmd, args, req.GetIfRevision(), req.GetEpoch())
		},
	}
	f := cmd.Flags()
	f.StringVar(&prefix, "prefix", "", "delete all sessions whose ids start with this prefix")
	f.Uint64Var(&req.IfRevision, "if-revision", 0, "only if the session has this revision")
	f.Uint64Var(&req.Epoch, "epoch", 0, "fail unless this is the group's current epoch")
	f.BoolVar(&yes, "yes", false, "do not prompt before deleting several sessions")
	return cmd
}

// deletePrefix counts first if it has to ask, so that the question says how many.
func (s *sessionNoun) deletePrefix(cmd *cobra.Command, prefix string, epoch uint64, yes bool) error {
	if err := s.choose(cmd, changes); err != nil {
		return err
	}
	if !yes {
		total, err := s.count(cmd, selection{prefix: prefix})
		if err != nil {
			return err
		}
		question := fmt.Sprintf(
			"delete %d sessions of group %q that begin with %q?",
			total.GetSessions(),
			s.group,
			prefix,
		)
		if err := s.confirm(false, question); err != nil {
			return err
		}
	}

	ask := func(ctx context.Context, service pb.SessionServiceClient, token string) (*pb.DeletePrefixResponse, error) {
		return service.DeletePrefix(ctx, &pb.DeletePrefixRequest{
			Group: s.group, Prefix: prefix, Epoch: epoch, Paged: true, PageToken: token,
		})
	}
	var deleted uint64
	for part, err := range pagesOf(s.app, cmd, ask) {
		if err != nil {
			return fmt.Errorf("delete sessions of group %q (at least %d deleted so far): %w", s.group, deleted, err)
		}
		deleted += part.GetDeleted()
	}
	return s.printDeleted(deleted)
}

func (s *sessionNoun) printDeleted(deleted uint64) error {
	return s.printValue(map[string]uint64{"deleted": deleted}, func(t table) { t.line("%d deleted", deleted) })
}

// deleteAll deletes in batches; each is atomic, all together are not.
func (s *sessionNoun) deleteAll(cmd *cobra.Command, ids []string, ifRevision, epoch uint64) error {
	var deleted uint64
	err := s.do(cmd, changes, func(ctx context.Context, sessions *client.Sessions) error {
		for chunk := range slices.Chunk(ids, hastate.MaxBatchOps) {
			ops := make([]*pb.SessionOp, len(chunk))
			for i, id := range chunk {
				ops[i] = &pb.SessionOp{
					Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Id: id, IfRevision: ifRevision, Epoch: epoch}},
				}
			}
			results, err := sessions.Batch(ctx, ops...)
			if err != nil {
				return err
			}
			for _, r := range results {
				if r.GetDeleted() {
					deleted++
				}
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("delete sessions of group %q (%d of %d deleted so far): %w", s.group, deleted, len(ids), err)
	}
	return s.printDeleted(deleted)
}
