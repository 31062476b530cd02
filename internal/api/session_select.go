// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// pageBytes is about how much one page of a list carries; it leaves room for one
	// more value below the bound on a message.
	pageBytes = 2 << 20
	// partSteps and partTime end one part of a long answer, well before a client takes the node for
	// hung.
	partSteps = 32
	partTime  = 200 * time.Millisecond
)

// part is the work for one part of a long answer.
type part struct {
	began time.Time
	steps int
}

func newPart() *part { return &part{began: time.Now()} }

// step counts one query or command, and reports whether the part is over.
func (p *part) step() (over bool) {
	p.steps++
	return p.steps >= partSteps || time.Since(p.began) >= partTime
}

// selection is a request for the sessions of a group that have a prefix.
type selection interface {
	GetGroup() string
	GetPrefix() string
	GetPageToken() string
}

// listing is a request for a page of them.
type listing interface {
	selection
	GetPageSize() uint32
	GetKeysOnly() bool
	GetLevel() pb.ReadLevel
}

// queryOf checks a selection.
func queryOf(req selection, labels map[string]string) (SessionQuery, error) {
	group, badGroup := groupName(req.GetGroup())
	after, badToken := pageAfter(req.GetPageToken())
	err := first(
		badGroup, checkText("prefix", req.GetPrefix(), hastate.MaxSessionIDBytes), state.CheckLabels(labels), badToken,
	)
	return SessionQuery{Group: group, Prefix: req.GetPrefix(), Labels: labels, After: after}, err
}

func (x *sessionServer) List(ctx context.Context, req *pb.ListRequest) (*pb.ListResponse, error) {
	sessions, token, err := x.list(ctx, req, nil)
	if err != nil {
		return nil, err
	}
	return &pb.ListResponse{Sessions: sessions, NextPageToken: token}, nil
}

func (x *sessionServer) Find(ctx context.Context, req *pb.FindRequest) (*pb.FindResponse, error) {
	sessions, token, err := x.list(ctx, req, req.GetLabels())
	if err != nil {
		return nil, err
	}
	return &pb.FindResponse{Sessions: sessions, NextPageToken: token}, nil
}

func (x *sessionServer) list(
	ctx context.Context,
	req listing,
	labels map[string]string,
) (sessions []*pb.Session, token string, err error) {
	q, err := queryOf(req, labels)
	if err != nil {
		return nil, "", err
	}
	q.KeysOnly = req.GetKeysOnly()
	q.Limit = int(cmp.Or(req.GetPageSize(), defaultPage))
	if q.Limit > maxPage {
		return nil, "", &hastate.LimitError{Limit: "page_size", Maximum: maxPage, Actual: uint64(req.GetPageSize())}
	}
	if _, err := x.s.read(ctx, req.GetLevel()); err != nil {
		return nil, "", err
	}
	sessions, next, err := x.s.page(q)
	return sessions, pageToken(next), err
}

// page reads up to q.Limit sessions, fewer if they are large or few have the labels. next is the
// After of the next page.
func (s *Services) page(q SessionQuery) (sessions []*pb.Session, next string, err error) {
	size := 0
	for work := newPart(); ; {
		page, err := s.cfg.State.Sessions(q)
		if err != nil {
			return nil, "", err
		}
		for _, one := range page.Sessions {
			size += proto.Size(one)
			if size > pageBytes && len(sessions) > 0 {
				return sessions, sessions[len(sessions)-1].GetId(), nil
			}
			sessions = append(sessions, one)
		}
		q.After = page.Next
		q.Limit -= len(page.Sessions)
		if q.After == "" || q.Limit == 0 || len(q.Labels) == 0 || work.step() {
			return sessions, q.After, nil
		}
	}
}

func (x *sessionServer) Count(ctx context.Context, req *pb.CountRequest) (*pb.CountResponse, error) {
	q, err := queryOf(req, req.GetLabels())
	if err != nil {
		return nil, err
	}
	if _, err := x.s.read(ctx, req.GetLevel()); err != nil {
		return nil, err
	}
	if wholeGroup := q.Prefix == "" && q.After == "" && len(q.Labels) == 0; wholeGroup {
		usage := x.s.cfg.State.SessionUsage(q.Group)
		return &pb.CountResponse{Sessions: usage.GetSessions(), Bytes: usage.GetBytes()}, nil
	}
	res := &pb.CountResponse{}
	for work := newPart(); ctx.Err() == nil; {
		tally, err := x.s.cfg.State.CountSessions(q)
		if err != nil {
			return nil, err
		}
		res.Sessions += tally.Sessions
		res.Bytes += tally.Bytes
		q.After = tally.Next
		if q.After == "" || req.GetPaged() && work.step() {
			res.NextPageToken = pageToken(q.After)
			return res, nil
		}
	}
	return nil, context.Cause(ctx)
}

func (x *sessionServer) DeletePrefix(
	ctx context.Context,
	req *pb.DeletePrefixRequest,
) (*pb.DeletePrefixResponse, error) {
	q, err := queryOf(req, nil)
	if err != nil {
		return nil, err
	}
	if q.Prefix == "" {
		return nil, invalid("prefix is missing: an empty one would delete every session of the group")
	}
	if err := x.s.cfg.Reader.Read(ctx); err != nil {
		return nil, err
	}
	res := &pb.DeletePrefixResponse{}
	for work := newPart(); ; {
		deleted, next, err := x.s.deleteBatch(ctx, q, req.GetEpoch())
		if err != nil {
			return nil, err
		}
		res.Deleted += deleted
		q.After = next
		if next == "" || req.GetPaged() && work.step() {
			res.NextPageToken = pageToken(next)
			return res, nil
		}
	}
}

// deleteBatch deletes the first sessions of a query with one command, and returns the After of the
// rest. Deletes by id need no feature level, and keep each log entry short.
func (s *Services) deleteBatch(
	ctx context.Context,
	q SessionQuery,
	epoch uint64,
) (deleted uint64, next string, err error) {
	q.Limit = hastate.MaxBatchOps
	q.IDsOnly = true
	page, err := s.cfg.State.Sessions(q)
	if err != nil || len(page.Sessions) == 0 {
		return 0, "", err
	}
	ops := make([]*pb.SessionOp, len(page.Sessions))
	for i, found := range page.Sessions {
		remove := &pb.DeleteRequest{Group: q.Group, Id: found.GetId(), Epoch: epoch}
		ops[i] = &pb.SessionOp{Op: &pb.SessionOp_Delete{Delete: remove}}
	}
	res, err := s.propose(ctx, sessionCommand(nil, ops), q.Group, epoch)
	if err != nil {
		return 0, "", fmt.Errorf("delete sessions of group %q: %w", q.Group, err)
	}
	for _, result := range res.GetSessions() {
		if result.GetDeleted() {
			deleted++
		}
	}
	return deleted, page.Next, nil
}

func pageToken(after string) string { return base64.RawURLEncoding.EncodeToString([]byte(after)) }

func pageAfter(token string) (string, error) {
	id, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil || len(id) > hastate.MaxSessionIDBytes {
		return "", invalid("page_token was not returned by a list request")
	}
	return string(id), nil
}
