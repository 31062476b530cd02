// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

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

A session that exists is left as it is, so an interrupted import can be repeated. With
--overwrite, the whole list is checked before the first write, and one without values
cannot empty a session. A list from a pipe then needs space for a copy in $TMPDIR.
--timeout applies to each page of sessions.`,
		Example: "  hactl session import sessions.json\n" +
			"  hactl --context old session list --values -o json | hactl --context new session import -",
		RunE: func(cmd *cobra.Command, args []string) error {
			i := &importer{sessionNoun: s, cmd: cmd, overwrite: overwrite}
			if err := i.run(args[0]); err != nil {
				return fmt.Errorf("import %s (%d imported so far): %w", args[0], i.result.Imported, err)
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
	if !i.overwrite {
		return i.write(file)
	}

	list, isFile := file.(*os.File)
	if !isFile || !isRegular(list) {
		list, err = spool(file)
		if err != nil {
			return fmt.Errorf("copy the list to a temporary file: %w", err)
		}
		defer func() { _ = list.Close() }()
	}
	if err := i.check(list); err != nil {
		return err
	}
	if _, err := list.Seek(0, io.SeekStart); err != nil {
		return err
	}
	return i.write(list)
}

// check reads a whole list, and refuses one that is broken or would empty a session. Not every list
// says that it was made without --values, so a group without any value is taken for such a list.
func (i *importer) check(list io.Reader) error {
	// Both are by the group in the list. emptied has the IDs of a group without values.
	hasValues := map[string]bool{}
	emptied := map[string]map[string]bool{}
	err := readSessionList(list, func(session *pb.Session) error {
		listed := session.GetGroup()
		switch {
		case hasValues[listed]:
		case len(session.GetValue()) > 0:
			hasValues[listed] = true
			delete(emptied, listed)
		case emptied[listed] == nil:
			emptied[listed] = map[string]bool{session.GetId(): true}
		default:
			emptied[listed][session.GetId()] = true
		}
		return i.setGroup(session)
	})
	if err != nil {
		return err
	}
	for _, listed := range slices.Sorted(maps.Keys(emptied)) {
		if err := i.refuseEmptying(cmp.Or(i.group, listed), emptied[listed]); err != nil {
			return err
		}
	}
	return nil
}

// refuseEmptying returns an error if one of these sessions of a group has a value.
func (i *importer) refuseEmptying(group string, ids map[string]bool) error {
	ask := func(ctx context.Context, service pb.SessionServiceClient, token string) (*pb.ListResponse, error) {
		return service.List(ctx, &pb.ListRequest{Group: group, PageSize: listPageSize, PageToken: token})
	}
	for page, err := range pagesOf(i.app, i.cmd, ask) {
		if err != nil {
			return fmt.Errorf("list sessions of group %q: %w", group, err)
		}
		for _, session := range page.GetSessions() {
			if ids[session.GetId()] && len(session.GetValue()) > 0 {
				return adviceError{
					fmt.Errorf("the list has no values, and would empty session %s/%s", group, session.GetId()),
					"make it again with --values; to empty these sessions, delete them first",
				}
			}
		}
	}
	return nil
}

func (i *importer) write(list io.Reader) error {
	if err := readSessionList(list, i.add); err != nil {
		return err
	}
	return i.writePage()
}

// setGroup gives a session the group that it goes to.
func (i *importer) setGroup(session *pb.Session) error {
	session.Group = cmp.Or(i.group, session.GetGroup())
	if session.GetGroup() == "" {
		return usagef("session %q has no group: give --group", session.GetId())
	}
	return nil
}

func (i *importer) add(session *pb.Session) error {
	if err := i.setGroup(session); err != nil {
		return err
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
	if isFirst := i.result == (importResult{}); isFirst && len(page) > 0 && !i.hasValues {
		i.notef("warning: the first %d values are all empty: if the list was made without --values, "+
			"make it again, and import it with --overwrite", len(page))
	}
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
