// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// sessionNoun holds the flag that all session commands share.
type sessionNoun struct {
	*app
	group string
}

func (a *app) sessionCmd() *cobra.Command {
	s := &sessionNoun{app: a}
	cmd := noun("session", "Read and write sessions",
		s.getCmd(), s.listCmd(), s.watchCmd(), s.putCmd(), s.appendCmd(), s.deleteCmd(), s.purgeCmd())
	cmd.PersistentFlags().StringVarP(&s.group, "group", "g", "",
		"`group` of the sessions (default: "+hastate.DefaultGroup+", or the only one there is)")
	_ = cmd.RegisterFlagCompletionFunc("group", a.completeGroups)
	return cmd
}

// choose sees to it that there is a group: sessions need none that exists.
func (s *sessionNoun) choose(cmd *cobra.Command, does effect) (err error) {
	if s.group == "" {
		s.group, err = s.chosenGroup(cmd, does, cmd.CommandPath()+" --group")
	}
	return err
}

// do runs fn with the sessions of the group.
func (s *sessionNoun) do(
	cmd *cobra.Command,
	does effect,
	fn func(ctx context.Context, sessions *client.Sessions) error,
) error {
	if err := s.choose(cmd, does); err != nil {
		return err
	}
	return s.with(cmd, client.DefaultTimeout, func(ctx context.Context, c *client.Client) error {
		return fn(ctx, c.Sessions(s.group))
	})
}

func (s *sessionNoun) getCmd() *cobra.Command {
	var local, value bool
	cmd := &cobra.Command{
		Use: "get ID", Short: "Show a session", Args: exactly(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			var session *pb.Session
			err := s.do(cmd, reads, func(ctx context.Context, sessions *client.Sessions) (err error) {
				session, err = sessions.Get(ctx, args[0], readLevel(local))
				return err
			})
			if err != nil {
				return err
			}
			if value {
				if _, err := cmp.Or(s.raw, s.out).Write(session.GetValue()); err != nil {
					return fmt.Errorf("write value: %w", err)
				}
				return nil
			}
			return s.print(session, func(t table) { sessionTable(t, session) })
		},
	}
	cmd.Flags().BoolVar(&local, "local", false, "read from one node without a quorum; the result may be stale")
	cmd.Flags().BoolVar(&value, "value", false,
		"write only the value: exact bytes to a pipe or file, escaped on a terminal")
	return cmd
}

func sessionTable(t table, s *pb.Session) {
	t.row("SESSION", s.GetGroup()+"/"+s.GetId())
	t.row("OWNER", s.GetOwner())
	t.row("VALUE", fmt.Sprintf("%d bytes", len(s.GetValue())))
	t.row("OFFSETS", fmt.Sprintf("%d to %d", s.GetBaseOffset(), s.GetBaseOffset()+uint64(len(s.GetValue()))))
	t.row("MODEL", s.GetModelDigest())
	t.row("ADAPTER", s.GetAdapter())
	t.row("POINTERS", pairsText(s.GetPointers()))
	t.row("LABELS", pairsText(s.GetLabels()))
	t.row("EPOCH", s.GetEpoch())
	t.row("TTL", ttlText(s.GetTtlMs()))
	t.row("REVISION", s.GetRevision())
	t.row("CREATED", fmt.Sprintf("revision %d", s.GetCreateRevision()))
}

func ttlText(ms uint64) string {
	if ms == 0 {
		return "for ever"
	}
	return millis(ms)
}

func (s *sessionNoun) listCmd() *cobra.Command {
	var o client.ListOptions
	var local, values bool
	var limit int
	cmd := &cobra.Command{
		Use: "list", Short: "List sessions in order of id", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if limit < 1 {
				return usagef("--limit %d is below 1", limit)
			}
			if !s.forPeople() && !cmd.Flags().Changed("limit") {
				limit = math.MaxInt - 1 // a program would take a part for all
			}
			o.Level = readLevel(local)
			o.KeysOnly = !values
			o.PageSize = uint32(min(limit+1, 1000))
			reply := &pb.ListResponse{}
			more := false
			err := s.do(cmd, reads, func(ctx context.Context, sessions *client.Sessions) error {
				for session, err := range sessions.List(ctx, o) {
					if err != nil {
						return err
					}
					more = len(reply.Sessions) == limit
					if more {
						break
					}
					reply.Sessions = append(reply.Sessions, session)
				}
				return nil
			})
			if err != nil {
				return err
			}
			return s.printSessions(reply, more, limit)
		},
	}
	cmd.Flags().StringVar(&o.Prefix, "prefix", "", "only ids that start with this prefix")
	cmd.Flags().BoolVar(&local, "local", false, "read from one node without a quorum; the result may be stale")
	cmd.Flags().BoolVar(&values, "values", false, "include the values (json and yaml)")
	cmd.Flags().IntVar(&limit, "limit", 100, "maximum number of sessions; json and yaml list all unless this is given")
	return cmd
}

func (s *sessionNoun) printSessions(reply *pb.ListResponse, more bool, limit int) error {
	err := s.print(reply, func(t table) {
		t.head("SESSION", "OWNER", "REVISION", "EPOCH", "TTL", "MODEL", "LABELS")
		for _, v := range reply.GetSessions() {
			t.row(
				v.GetId(), v.GetOwner(), v.GetRevision(), v.GetEpoch(), ttlText(v.GetTtlMs()), v.GetModelDigest(),
				pairsText(v.GetLabels()),
			)
		}
	})
	if err == nil && more {
		_, err = fmt.Fprintf(s.err, "there are more than %d: use --limit or --prefix\n", limit)
	}
	return err
}

func (s *sessionNoun) watchCmd() *cobra.Command {
	var prefix string
	var after uint64
	var count int
	cmd := &cobra.Command{
		Use: "watch", Short: "Show changes of sessions as they happen", Args: cobra.NoArgs,
		Long: `Show the sessions and then each change, one line each, until interrupted. With
-o json each line is one JSON object. A line "resync" says that changes were
missed: the current sessions follow.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := s.choose(cmd, reads); err != nil {
				return err
			}
			return s.stream(cmd, func(ctx context.Context, c *client.Client) error {
				return c.Sessions(s.group).Watch(
					ctx,
					prefix,
					after,
					atMost(count, func(ch client.SessionChange) (bool, error) {
						return ch.Event != nil, s.printSessionChange(ch)
					}),
				)
			})
		},
	}
	cmd.Flags().StringVar(&prefix, "prefix", "", "only ids that start with this prefix")
	cmd.Flags().Uint64Var(&after, "after", 0, "begin after this `revision` instead of with the current sessions")
	cmd.Flags().IntVar(&count, "count", 0, "exit after this many changes (0: never)")
	return cmd
}

func (s *sessionNoun) printSessionChange(ch client.SessionChange) error {
	if ch.Resync {
		if !s.forPeople() {
			return s.printJSON([]byte(`{"resync":true}`), true)
		}
		_, err := fmt.Fprintln(s.out, "resync")
		return err
	}
	e := ch.Event
	if e == nil { // only the revision has moved on
		return nil
	}
	return s.printLine(e, func(w io.Writer) error {
		what := "put"
		switch {
		case e.GetExpired():
			what = "expired"
		case e.GetDeleted():
			what = "deleted"
		}
		_, err := fmt.Fprintln(
			w,
			oneLine(fmt.Sprintf("time=%s revision=%d %s session=%s owner=%s bytes=%d", now(), e.GetRevision(), what,
				e.GetSession().GetId(), e.GetSession().GetOwner(), len(e.GetSession().GetValue()))),
		)
		return err
	})
}
