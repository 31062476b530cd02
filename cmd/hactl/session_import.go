// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// An import writes this many sessions, or about this many bytes of values, at a time.
const (
	importPageSize  = 1000
	importPageBytes = 2 << 20
)

// importResult is what import prints.
type importResult struct {
	Imported int `json:"imported"`
	// Skipped counts the sessions that exist already.
	Skipped int `json:"skipped"`
}

// importer writes the sessions of one file.
type importer struct {
	*sessionNoun
	cmd       *cobra.Command
	overwrite bool

	result importResult
	// page has the sessions that are read but not yet written.
	page      []*pb.Session
	pageBytes int
	// hasValues is set once a session had a value.
	hasValues bool
}

func (s *sessionNoun) importCmd() *cobra.Command {
	var overwrite bool
	cmd := &cobra.Command{
		Use:   "import FILE",
		Short: "Write the sessions that 'session list --values' has listed; - is standard input",
		Args:  exactly(1),
		Long: `Write the sessions of a file from 'hactl session list --values' with -o json or -o yaml. Each
goes to the group that the file names, unless --group is given. It keeps all its fields
except the epoch and the revisions, and its time to live starts again.

A session that exists is left as it is, so an interrupted import can be repeated.
--timeout applies to each page of sessions.`,
		Example: "  hactl session import sessions.json\n" +
			"  hactl --context old session list --values -o json | hactl --context new session import -",
		RunE: func(cmd *cobra.Command, args []string) error {
			i := &importer{sessionNoun: s, cmd: cmd, overwrite: overwrite}
			if err := i.run(args[0]); err != nil {
				return fmt.Errorf("import %s (%d imported so far): %w", args[0], i.result.Imported, err)
			}
			if i.result.Imported > 0 && !i.hasValues {
				s.notef("warning: every value is empty: if the list was made without --values, " +
					"make it again, and import it with --overwrite")
			}
			return s.printValue(i.result, func(t table) {
				if i.result.Skipped == 0 {
					t.line("%d imported", i.result.Imported)
					return
				}
				t.line("%d imported; %d exist and are unchanged (--overwrite replaces them)",
					i.result.Imported, i.result.Skipped)
			})
		},
	}
	cmd.Flags().BoolVar(&overwrite, "overwrite", false, "replace the sessions that exist")
	return cmd
}

func (i *importer) run(path string) error {
	file, err := i.openInput(path)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }() // only read from
	if err := readSessionList(file, i.add); err != nil {
		return err
	}
	return i.writePage()
}

func (i *importer) add(session *pb.Session) error {
	session.Group = cmp.Or(i.group, session.GetGroup())
	if session.GetGroup() == "" {
		return usagef("session %q has no group: give --group", session.GetId())
	}
	session.Epoch = 0 // a write would be fenced with it
	i.hasValues = i.hasValues || len(session.GetValue()) > 0
	i.page = append(i.page, session)
	i.pageBytes += len(session.GetValue())
	if len(i.page) < importPageSize && i.pageBytes < importPageBytes {
		return nil
	}
	return i.writePage()
}

// writePage sends each session by itself, because one that exists would fail a whole batch.
func (i *importer) writePage() error {
	page := i.page
	i.page = nil
	i.pageBytes = 0
	return i.with(i.cmd, client.DefaultTimeout, func(ctx context.Context, c *client.Client) (failed error) {
		fail := func(session *pb.Session, err error) {
			failed = cmp.Or(failed, fmt.Errorf("session %s/%s: %w", session.GetGroup(), session.GetId(), err))
		}
		var writes []*client.Pending
		for _, session := range page {
			put := &pb.PutRequest{Session: session, IfAbsent: !i.overwrite}
			write, err := c.Sessions(session.GetGroup()).Go(ctx, &pb.SessionOp{Op: &pb.SessionOp_Put{Put: put}})
			if err != nil {
				fail(session, err)
				break
			}
			writes = append(writes, write)
		}
		for n, write := range writes {
			switch _, err := write.Wait(); {
			case err == nil:
				i.result.Imported++
			case errors.Is(err, hastate.ErrConflict):
				i.result.Skipped++
			default:
				fail(page[n], err)
			}
		}
		return failed
	})
}
