// SPDX-License-Identifier: Apache-2.0

package client

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"unicode/utf8"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxPageSize is the most sessions that a node sends at once. It sends fewer if they are large.
const maxPageSize = 1000

// ListOptions choose what List returns.
type ListOptions struct {
	// Prefix of the ids.
	Prefix string
	// PageSize is how many are asked for at once; 0: 1,000, which is the most.
	PageSize uint32
	// KeysOnly leaves out the values.
	KeysOnly bool
	Level    pb.ReadLevel
}

// List returns sessions in order of id, a page at a time. The first error ends
// it. Each page gets DefaultTimeout if ctx has no deadline.
func (s *Sessions) List(ctx context.Context, o ListOptions) iter.Seq2[*pb.Session, error] {
	return s.Find(ctx, nil, o)
}

// Find is List for the sessions that have all of the labels.
func (s *Sessions) Find(ctx context.Context, labels map[string]string, o ListOptions) iter.Seq2[*pb.Session, error] {
	o.PageSize = cmp.Or(o.PageSize, maxPageSize)
	ask := func(ctx context.Context, service pb.SessionServiceClient, token string) (sessionPage, error) {
		if len(labels) == 0 {
			return service.List(ctx, &pb.ListRequest{
				Group: s.group, Prefix: o.Prefix, KeysOnly: o.KeysOnly, Level: o.Level,
				PageSize: o.PageSize, PageToken: token,
			})
		}
		return service.Find(ctx, &pb.FindRequest{
			Group: s.group, Prefix: o.Prefix, KeysOnly: o.KeysOnly, Level: o.Level,
			PageSize: o.PageSize, PageToken: token, Labels: labels,
		})
	}
	return func(yield func(*pb.Session, error) bool) {
		if err := s.checkSelection(o.Prefix, labels); err != nil {
			yield(nil, err)
			return
		}
		for page, err := range pages(ctx, s.c, ask) {
			if err != nil {
				yield(nil, fmt.Errorf("list sessions of group %q: %w", s.group, err))
				return
			}
			for _, session := range page.GetSessions() {
				if !yield(session, nil) {
					return
				}
			}
		}
	}
}

// CountOptions choose what Count counts.
type CountOptions struct {
	// Prefix of the ids.
	Prefix string
	// Labels selects the sessions that have all of them.
	Labels map[string]string
	Level  pb.ReadLevel
}

// Count returns the number and the stored size of sessions. Many are counted in parts, and each
// part gets DefaultTimeout if ctx has no deadline.
func (s *Sessions) Count(ctx context.Context, o CountOptions) (*pb.SessionUsage, error) {
	if err := s.checkSelection(o.Prefix, o.Labels); err != nil {
		return nil, err
	}
	ask := func(ctx context.Context, service pb.SessionServiceClient, token string) (*pb.CountResponse, error) {
		return service.Count(ctx, &pb.CountRequest{
			Group: s.group, Prefix: o.Prefix, Labels: o.Labels, Level: o.Level, Paged: true, PageToken: token,
		})
	}
	total := &pb.SessionUsage{Group: s.group}
	for part, err := range pages(ctx, s.c, ask) {
		if err != nil {
			return nil, fmt.Errorf("count sessions of group %q: %w", s.group, err)
		}
		total.Sessions += part.GetSessions()
		total.Bytes += part.GetBytes()
	}
	return total, nil
}

// DeletePrefix removes the sessions whose ids begin with a prefix, which must not be empty. It is
// not atomic: after an error some may be gone, and it can be repeated. It works in parts, and each
// part gets DefaultTimeout if ctx has no deadline. deleted lacks those of a part whose answer was lost.
func (s *Sessions) DeletePrefix(ctx context.Context, prefix string) (deleted uint64, err error) {
	if err := s.checkSelection(prefix, nil); err != nil {
		return 0, err
	}
	ask := func(ctx context.Context, service pb.SessionServiceClient, token string) (*pb.DeletePrefixResponse, error) {
		return service.DeletePrefix(ctx, &pb.DeletePrefixRequest{
			Group: s.group, Prefix: prefix, Epoch: s.epoch, Paged: true, PageToken: token,
		})
	}
	if err := s.mayWrite(); err != nil {
		return 0, err
	}
	for part, err := range pages(ctx, s.c, ask) {
		deleted += part.GetDeleted()
		if part.GetNextPageToken() != "" {
			err = s.mayWrite()
		}
		if err != nil {
			reportFenced(s.guard, err)
			return deleted, fmt.Errorf("delete sessions of group %q: %w", s.group, err)
		}
	}
	return deleted, nil
}

// checkSelection refuses a selection that could not be sent.
func (s *Sessions) checkSelection(prefix string, labels map[string]string) error {
	if s.err != nil {
		return s.err
	}
	for name, value := range labels {
		if !utf8.ValidString(name) || !utf8.ValidString(value) {
			return fmt.Errorf("%w: the label %q is not UTF-8", hastate.ErrInvalid, name+"="+value)
		}
	}
	return checkPrefix(prefix)
}

// page is one part of a long answer.
type page interface {
	GetHeader() *pb.ReplyHeader
	GetNextPageToken() string
}

type sessionPage interface {
	page
	GetSessions() []*pb.Session
}

// pages asks for one page after the other, until the last one or an error.
func pages[P page](
	ctx context.Context,
	c *Client,
	ask func(ctx context.Context, service pb.SessionServiceClient, token string) (P, error),
) iter.Seq2[P, error] {
	return func(yield func(P, error) bool) {
		var none P
		for token := ""; ; {
			var got P
			err := c.Call(ctx, Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
				got, err = ask(ctx, pb.NewSessionServiceClient(cc), token)
				return err
			})
			if err != nil {
				yield(none, err)
				return
			}
			if !yield(got, nil) || got.GetNextPageToken() == "" {
				return
			}
			if got.GetNextPageToken() == token {
				// It would go round for as long as the caller has time.
				yield(none, fmt.Errorf("node %q returned the requested page token as the next one",
					got.GetHeader().GetNodeId()))
				return
			}
			token = got.GetNextPageToken()
		}
	}
}
