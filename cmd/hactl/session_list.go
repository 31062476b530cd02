// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"math"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// listPageSize is the most sessions that a node sends at once.
const listPageSize = 1000

// selection holds the flags that choose the sessions to list or count.
type selection struct {
	prefix string
	labels []string
	local  bool
}

func (s *selection) addFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&s.prefix, "prefix", "", "only ids that start with this prefix")
	f.StringArrayVar(&s.labels, "label", nil, "`key=value` that a session must have; repeatable or comma-separated")
	f.BoolVar(&s.local, "local", false, "read from one node without a quorum; the result may be stale")
}

func (s *selection) labelMap() (map[string]string, error) {
	if len(s.labels) == 0 {
		return map[string]string{}, nil
	}
	selector, err := parseSelector(s.labels)
	labels := map[string]string{}
	for _, label := range selector {
		key, value, _ := strings.Cut(label, "=")
		labels[key] = value
	}
	return labels, err
}

func (s *sessionNoun) listCmd() *cobra.Command {
	var chosen selection
	var values bool
	var limit int
	cmd := &cobra.Command{
		Use: "list", Short: "List sessions in order of id", Args: cobra.NoArgs,
		Long: `List sessions in order of id. They are written a page at a time, and --timeout applies to
each page. Sessions that change meanwhile may be listed in either state. Discard the output
if the exit code is not 0. 'hactl session import' reads json and yaml that has the values.`,
		Example: "  hactl session list --label user=42\n  hactl session list --values -o json >sessions.json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if limit < 1 {
				return usagef("--limit %d is below 1", limit)
			}
			if !s.forPeople() && !cmd.Flags().Changed("limit") {
				limit = math.MaxInt - 1 // a program would take a part for all
			}
			labels, err := chosen.labelMap()
			if err != nil {
				return err
			}
			if err := s.choose(cmd, reads); err != nil {
				return err
			}
			return s.list(cmd, limit, &pb.FindRequest{
				Group:    s.group,
				Prefix:   chosen.prefix,
				Labels:   labels,
				Level:    readLevel(chosen.local),
				KeysOnly: !values || s.forPeople(),
				PageSize: uint32(min(limit+1, listPageSize)),
			})
		},
	}
	chosen.addFlags(cmd)
	cmd.Flags().BoolVar(&values, "values", false, "include the values (json and yaml)")
	cmd.Flags().IntVar(&limit, "limit", 100, "maximum number of sessions; json and yaml list all unless this is given")
	return cmd
}

// sessionPage is a response of List or of Find.
type sessionPage interface {
	GetSessions() []*pb.Session
	GetNextPageToken() string
}

func (s *sessionNoun) list(cmd *cobra.Command, limit int, req *pb.FindRequest) error {
	ask := func(ctx context.Context, service pb.SessionServiceClient, token string) (sessionPage, error) {
		if len(req.GetLabels()) > 0 {
			req.PageToken = token
			return service.Find(ctx, req)
		}
		return service.List(ctx, &pb.ListRequest{
			Group: req.GetGroup(), Prefix: req.GetPrefix(), Level: req.GetLevel(), KeysOnly: req.GetKeysOnly(),
			PageSize: req.GetPageSize(), PageToken: token,
		})
	}
	defer collectLessOften()()

	out := s.newListWriter(req.GetKeysOnly())
	listed := 0
	for page, err := range pagesOf(s.app, cmd, ask) {
		if err != nil {
			return fmt.Errorf("list sessions of group %q (%d listed so far): %w", s.group, listed, err)
		}
		sessions := page.GetSessions()
		if err := out.write(sessions[:min(len(sessions), limit-listed)]); err != nil {
			return err
		}
		listed += len(sessions)
		if listed > limit {
			break
		}
	}
	err := out.finish()
	if err == nil && listed > limit {
		s.notef("there are more than %d: use --limit or --prefix", limit)
	}
	return err
}

// collectLessOften lets the heap grow to a few pages until restore is called. With so little live
// data, the garbage collector would otherwise run for nearly every page.
func collectLessOften() (restore func()) {
	percent := debug.SetGCPercent(400)
	return func() { debug.SetGCPercent(percent) }
}

func (s *sessionNoun) countCmd() *cobra.Command {
	var chosen selection
	cmd := &cobra.Command{
		Use: "count", Short: "Count sessions and their stored bytes", Args: cobra.NoArgs,
		Example: "  hactl session count --label user=42",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := s.choose(cmd, reads); err != nil {
				return err
			}
			total, err := s.count(cmd, chosen)
			if err != nil {
				return err
			}
			return s.print(total, func(t table) {
				t.row("SESSIONS", total.GetSessions())
				t.row("BYTES", total.GetBytes())
			})
		},
	}
	chosen.addFlags(cmd)
	return cmd
}

func (s *sessionNoun) count(cmd *cobra.Command, chosen selection) (*pb.SessionUsage, error) {
	labels, err := chosen.labelMap()
	if err != nil {
		return nil, err
	}
	ask := func(ctx context.Context, service pb.SessionServiceClient, token string) (*pb.CountResponse, error) {
		return service.Count(ctx, &pb.CountRequest{
			Group: s.group, Prefix: chosen.prefix, Labels: labels, Level: readLevel(chosen.local),
			Paged: true, PageToken: token,
		})
	}
	total := &pb.SessionUsage{Group: s.group}
	for part, err := range pagesOf(s.app, cmd, ask) {
		if err != nil {
			return nil, fmt.Errorf("count sessions of group %q: %w", s.group, err)
		}
		total.Sessions += part.GetSessions()
		total.Bytes += part.GetBytes()
	}
	return total, nil
}
