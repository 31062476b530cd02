// SPDX-License-Identifier: Apache-2.0

package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxUpdateAttempts bounds the retries of a write whose session keeps changing.
const maxUpdateAttempts = 16

var (
	sessionPath = regexp.MustCompile(`^/v1/groups/[^/]+/sessions/[^/]+(/value)?$`)
	tagList     = regexp.MustCompile(`^(\*|((W/)?"[^",]*"[ \t,]*)+)$`)

	errNotModified = errors.New("not modified")
)

// conditionsKey is the context key of a request's conditions.
type conditionsKey struct{}

// conditions are If-Match and If-None-Match (RFC 9110, section 13). A session's entity tag is its
// revision.
type conditions struct {
	match     string
	noneMatch string
	response  http.Header
}

func parseConditions(w http.ResponseWriter, r *http.Request) (conditions, error) {
	c := conditions{response: w.Header()}
	for name, list := range map[string]*string{"If-Match": &c.match, "If-None-Match": &c.noneMatch} {
		values := r.Header.Values(name)
		*list = strings.Join(values, ",")
		switch {
		case len(values) == 0:
		case !sessionPath.MatchString(r.URL.EscapedPath()):
			if r.Method != http.MethodGet {
				return c, status.Errorf(codes.InvalidArgument, "%s works only with GET, PUT and DELETE of a session",
					name)
			}
		case !tagList.MatchString(*list):
			return c, status.Errorf(codes.InvalidArgument, `%s must be * or an ETag with its quotes, such as "12"`,
				name)
		}
	}
	return c, nil
}

func conditionsOf(ctx context.Context) conditions { return ctx.Value(conditionsKey{}).(conditions) }

func (c conditions) empty() bool { return c.match == "" && c.noneMatch == "" }

func entityTag(revision uint64) string { return fmt.Sprintf(`"%d"`, revision) }

func matches(list string, revision uint64) bool {
	for tag := range strings.SplitSeq(list, ",") {
		if revision != 0 && (tag == "*" || strings.TrimSpace(tag) == entityTag(revision)) {
			return true
		}
	}
	return false
}

// check evaluates the conditions. Revision 0 is a session that does not exist.
func (c conditions) check(revision uint64, read bool) error {
	if c.match == "" || matches(c.match, revision) {
		if !matches(strings.ReplaceAll(c.noneMatch, "W/", ""), revision) {
			return nil
		}
		if read {
			return errNotModified
		}
	}
	if revision == 0 {
		return refusal(http.StatusPreconditionFailed, codes.FailedPrecondition,
			"precondition failed: the session does not exist")
	}
	return refusal(
		http.StatusPreconditionFailed,
		codes.FailedPrecondition,
		"precondition failed: the session has the ETag %s",
		entityTag(revision),
	)
}

// conditionalSessions adds entity tags and conditions to the calls on one session.
type conditionalSessions struct {
	pb.SessionServiceClient
}

func (s conditionalSessions) Get(
	ctx context.Context,
	req *pb.GetRequest,
	opts ...grpc.CallOption,
) (*pb.GetResponse, error) {
	res, err := s.SessionServiceClient.Get(ctx, req, opts...)
	if err != nil {
		return nil, err
	}
	c := conditionsOf(ctx)
	revision := res.GetSession().GetRevision()
	c.response.Set("ETag", entityTag(revision))
	return res, c.check(revision, true)
}

var errTwoConditions = status.Error(
	codes.InvalidArgument,
	"give the condition either in a header or as if_revision or if_absent, not both",
)

func (s conditionalSessions) Put(
	ctx context.Context,
	req *pb.PutRequest,
	opts ...grpc.CallOption,
) (res *pb.PutResponse, err error) {
	if conditionsOf(ctx).empty() {
		return s.put(ctx, req, opts...)
	}
	if req.GetIfRevision() != 0 || req.GetIfAbsent() {
		return nil, errTwoConditions
	}
	err = s.update(ctx, req.GetSession().GetGroup(), req.GetSession().GetId(), func(current *pb.Session) error {
		req.IfRevision = current.GetRevision()
		req.IfAbsent = current == nil
		res, err = s.put(ctx, req, opts...)
		return err
	})
	return res, err
}

func (s conditionalSessions) put(
	ctx context.Context,
	req *pb.PutRequest,
	opts ...grpc.CallOption,
) (*pb.PutResponse, error) {
	res, err := s.SessionServiceClient.Put(ctx, req, opts...)
	if err == nil {
		conditionsOf(ctx).response.Set("ETag", entityTag(res.GetRevision()))
	}
	return res, err
}

func (s conditionalSessions) Delete(
	ctx context.Context,
	req *pb.DeleteRequest,
	opts ...grpc.CallOption,
) (res *pb.DeleteResponse, err error) {
	if conditionsOf(ctx).empty() {
		return s.SessionServiceClient.Delete(ctx, req, opts...)
	}
	if req.GetIfRevision() != 0 {
		return nil, errTwoConditions
	}
	err = s.update(ctx, req.GetGroup(), req.GetId(), func(current *pb.Session) error {
		if current == nil {
			res = &pb.DeleteResponse{}
			return nil
		}
		req.IfRevision = current.GetRevision()
		if res, err = s.SessionServiceClient.Delete(ctx, req, opts...); err == nil && !res.GetDeleted() {
			return conditionsOf(ctx).check(0, false)
		}
		return err
	})
	return res, err
}

// update reads a session, checks the conditions, and calls write, which must be a compare-and-set.
func (s conditionalSessions) update(
	ctx context.Context,
	group, id string,
	write func(current *pb.Session) error,
) error {
	for attempt := 1; ; attempt++ {
		res, err := s.SessionServiceClient.Get(withoutQuery(ctx), &pb.GetRequest{Group: group, Id: id})
		if err != nil && status.Code(err) != codes.NotFound {
			return err
		}
		if err := conditionsOf(ctx).check(res.GetSession().GetRevision(), false); err != nil {
			return err
		}
		err = write(res.GetSession())
		if attempt == maxUpdateAttempts || !errors.Is(hastate.FromStatus(err), hastate.ErrConflict) {
			return err
		}
	}
}
