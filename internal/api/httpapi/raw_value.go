// SPDX-License-Identifier: Apache-2.0

package httpapi

import (
	"cmp"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/grpc-ecosystem/grpc-gateway/v2/utilities"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/base/input"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// valueRoute is a session's value without JSON or base64.
const valueRoute = "/v1/groups/{group}/sessions/{id}/value"

func putsRawValue(r *http.Request) bool {
	match := sessionPath.FindStringSubmatch(r.URL.EscapedPath())
	return r.Method == http.MethodPut && match != nil && match[1] != ""
}

func (s conditionalSessions) getValue(w http.ResponseWriter, r *http.Request, path map[string]string) {
	req := &pb.GetRequest{}
	if err := runtime.PopulateQueryParameters(req, r.URL.Query(), utilities.NewDoubleArray(nil)); err != nil {
		writeError(w, status.Error(codes.InvalidArgument, err.Error()))
		return
	}
	req.Group = path["group"]
	req.Id = path["id"]
	res, err := s.Get(r.Context(), req)
	if err != nil {
		writeError(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("X-HA-Offset", strconv.FormatUint(res.GetSession().GetBaseOffset(), 10))
	_, _ = w.Write(res.GetSession().GetValue()) // it fails if the client has left
}

// putValue keeps the session's other fields: without its labels and TTL, it would escape purges and
// expiry.
func (s conditionalSessions) putValue(w http.ResponseWriter, r *http.Request, path map[string]string) {
	epoch, ttlMillis, err := parseValueQuery(r.URL.Query())
	if err == nil {
		value, _ := io.ReadAll(r.Body) // prepare has read it into memory
		ctx := withoutQuery(r.Context())
		err = s.update(ctx, path["group"], path["id"], func(current *pb.Session) error {
			next := cmp.Or(current, &pb.Session{Group: path["group"], Id: path["id"]})
			next.Value = value
			next.Epoch = epoch
			next.TtlMs = cmp.Or(ttlMillis, next.GetTtlMs())
			_, err := s.put(ctx, &pb.PutRequest{
				Session:    next,
				IfRevision: current.GetRevision(),
				IfAbsent:   current == nil,
			})
			return err
		})
	}
	if err != nil {
		writeError(w, err)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

func parseValueQuery(query url.Values) (epoch, ttlMillis uint64, err error) {
	for name, values := range query {
		switch {
		case len(values) > 1:
			err = errors.New("it is repeated")
		case name == "epoch":
			epoch, err = strconv.ParseUint(values[0], 10, 64)
		case name == "ttl":
			var ttl time.Duration
			if ttl, err = input.Duration(values[0]); err == nil && ttl < time.Millisecond {
				err = errors.New("it must be at least 1ms")
			}
			ttlMillis = uint64(ttl.Milliseconds())
		default:
			err = errors.New("this route takes only epoch and ttl")
		}
		if err != nil {
			return 0, 0, status.Errorf(codes.InvalidArgument, "query parameter %.100q: %.200v", name, err)
		}
	}
	return epoch, ttlMillis, nil
}
