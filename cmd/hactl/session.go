// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"fmt"
	"io"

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
		s.getCmd(), s.listCmd(), s.countCmd(), s.watchCmd(),
		s.putCmd(), s.appendCmd(), s.importCmd(), s.deleteCmd(), s.purgeCmd())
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
	var offset uint64
	cmd := &cobra.Command{
		Use: "get ID", Short: "Show a session", Args: exactly(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			var session *pb.Session
			err := s.do(cmd, reads, func(ctx context.Context, sessions *client.Sessions) (err error) {
				session, err = sessions.GetFrom(ctx, args[0], offset, readLevel(local))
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
	cmd.Flags().Uint64Var(&offset, "offset", 0, "leave out the bytes of the stream before this offset")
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

func (s *sessionNoun) watchCmd() *cobra.Command {
	var o client.WatchOptions
	var count int
	cmd := &cobra.Command{
		Use: "watch", Short: "Show changes of sessions as they happen", Args: cobra.NoArgs,
		Long: `Show the sessions and then each change, one line each, until interrupted. With
-o json each line is one JSON object. A line "resync" says that changes were
missed: the current sessions follow.

With --appends, a change that is marked "appended" has only the bytes that follow
the session's last change. Any other has the whole value.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.KeysOnly && o.Appends {
				return usagef("--keys-only and --appends cannot be used together")
			}
			if err := s.choose(cmd, reads); err != nil {
				return err
			}
			return s.stream(cmd, func(ctx context.Context, c *client.Client) error {
				return c.Sessions(s.group).WatchWith(
					ctx,
					o,
					atMost(count, func(ch client.SessionChange) (bool, error) {
						return ch.Event != nil, s.printSessionChange(ch, o.KeysOnly)
					}),
				)
			})
		},
	}
	cmd.Flags().StringVar(&o.Prefix, "prefix", "", "only ids that start with this prefix")
	cmd.Flags().Uint64Var(&o.After, "after", 0, "begin after this `revision` instead of with the current sessions")
	cmd.Flags().BoolVar(&o.KeysOnly, "keys-only", false, "leave out the values")
	cmd.Flags().BoolVar(&o.Appends, "appends", false, "receive only the new bytes of an append")
	cmd.Flags().IntVar(&count, "count", 0, "exit after this many changes (0: never)")
	return cmd
}

func (s *sessionNoun) printSessionChange(ch client.SessionChange, keysOnly bool) error {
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
		case e.GetAppended():
			what = "appended"
		}
		text := fmt.Sprintf("time=%s revision=%d %s session=%s owner=%s",
			now(), e.GetRevision(), what, e.GetSession().GetId(), e.GetSession().GetOwner())
		if !keysOnly {
			text += fmt.Sprintf(" bytes=%d", len(e.GetSession().GetValue()))
		}
		if e.GetAppended() {
			text += fmt.Sprintf(" offset=%d", e.GetSession().GetBaseOffset())
		}
		_, err := fmt.Fprintln(w, oneLine(text))
		return err
	})
}
