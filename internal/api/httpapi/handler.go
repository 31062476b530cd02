// SPDX-License-Identifier: Apache-2.0

// Package httpapi serves the public gRPC API as HTTP/JSON. It only translates: each request becomes
// a call on a gRPC connection, and the server at its other end authorizes, limits and audits it.
// routes.yaml lists the routes, and the directory generated is built from it.
package httpapi

import (
	"bytes"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	gw "github.com/hastate/hastate/internal/api/httpapi/generated"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// maxBodyBytes leaves room for the largest gRPC message in base64.
	maxBodyBytes = hastate.MaxMessageBytes * 3 / 2
	// maxCommas bounds the elements of a body, each of which takes far more memory once decoded.
	maxCommas = 1 << 17
)

//go:embed generated/openapi.swagger.json
var generatedOpenAPI string

//go:embed raw_value.openapi.json
var valueOpenAPI string

// openAPI adds valueRoute, which has no RPC, to the generated document.
func openAPI() string {
	const paths = `"paths": {`
	return strings.Replace(generatedOpenAPI, paths, paths+`"`+valueRoute+`": `+valueOpenAPI+",", 1)
}

// NewHandler returns the routes under /v1/. They call conn with whatever rights it has, and no
// request header reaches it. Changes that a browser sends from another origin are refused. Without
// TLS, the caller must also check the Host header, against DNS rebinding.
func NewHandler(conn grpc.ClientConnInterface) http.Handler {
	mux := runtime.NewServeMux(
		runtime.WithMarshalerOption(runtime.MIMEWildcard, marshaler{jsonpb}),
		runtime.WithUnescapingMode(runtime.UnescapingModeAllExceptReserved), // a name may contain %2F
		runtime.WithDisablePathLengthFallback(),
		runtime.WithForwardResponseOption(markVacant),
		runtime.WithOutgoingHeaderMatcher(func(string) (string, bool) { return "", false }),
		runtime.WithErrorHandler(
			func(
				_ context.Context,
				_ *runtime.ServeMux,
				_ runtime.Marshaler,
				w http.ResponseWriter,
				_ *http.Request,
				err error,
			) {
				writeError(w, err)
			},
		),
		runtime.WithRoutingErrorHandler(
			func(
				_ context.Context,
				_ *runtime.ServeMux,
				_ runtime.Marshaler,
				w http.ResponseWriter,
				r *http.Request,
				code int,
			) {
				writeError(
					w,
					refusal(code, codes.Unimplemented, "no route for %s %.200q: see /v1/openapi.json",
						r.Method, r.URL.Path),
				)
			},
		),
	)
	ctx := context.Background()
	c := strictConn{conn}
	sessions := conditionalSessions{pb.NewSessionServiceClient(c)}
	err := errors.Join(
		gw.RegisterAuditServiceHandlerClient(ctx, mux, pb.NewAuditServiceClient(c)),
		gw.RegisterAuthServiceHandlerClient(ctx, mux, pb.NewAuthServiceClient(c)),
		gw.RegisterAvailabilityServiceHandlerClient(ctx, mux, pb.NewAvailabilityServiceClient(c)),
		gw.RegisterBackupServiceHandlerClient(ctx, mux, pb.NewBackupServiceClient(c)),
		gw.RegisterBackupDeletionServiceHandlerClient(ctx, mux, pb.NewBackupDeletionServiceClient(c)),
		gw.RegisterClusterServiceHandlerClient(ctx, mux, pb.NewClusterServiceClient(c)),
		gw.RegisterDrillServiceHandlerClient(ctx, mux, pb.NewDrillServiceClient(c)),
		gw.RegisterErasureServiceHandlerClient(ctx, mux, pb.NewErasureServiceClient(c)),
		gw.RegisterFeatureServiceHandlerClient(ctx, mux, pb.NewFeatureServiceClient(c)),
		gw.RegisterRepairServiceHandlerClient(ctx, mux, pb.NewRepairServiceClient(c)),
		gw.RegisterGroupServiceHandlerClient(ctx, mux, pb.NewGroupServiceClient(c)),
		gw.RegisterModelServiceHandlerClient(ctx, mux, pb.NewModelServiceClient(c)),
		gw.RegisterRecoveryServiceHandlerClient(ctx, mux, pb.NewRecoveryServiceClient(c)),
		gw.RegisterSessionServiceHandlerClient(ctx, mux, sessions),
		mux.HandlePath(http.MethodGet, valueRoute, sessions.getValue),
		mux.HandlePath(http.MethodHead, valueRoute, sessions.getValue),
		mux.HandlePath(http.MethodPut, valueRoute, sessions.putValue),
		mux.HandlePath(
			http.MethodGet,
			"/v1/openapi.json",
			func(w http.ResponseWriter, _ *http.Request, _ map[string]string) {
				w.Header().Set("Content-Type", "application/json")
				_, _ = io.WriteString(w, openAPI())
			},
		),
	)
	if err != nil {
		panic(err) // only a malformed constant pattern fails
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		r, err := prepare(w, r)
		if err != nil {
			writeError(w, err)
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// prepare checks a request, reads its body, and returns a copy for the gateway.
func prepare(w http.ResponseWriter, r *http.Request) (*http.Request, error) {
	if err := new(http.CrossOriginProtection).Check(r); err != nil {
		return nil, status.Errorf(codes.PermissionDenied, "permission denied: %v", err)
	}
	if r.ContentLength > maxBodyBytes {
		return nil, bodyTooLarge(r.ContentLength)
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBodyBytes))
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return nil, bodyTooLarge(maxBodyBytes + 1)
	}
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "reading the request body: %v", err)
	}
	if n := bytes.Count(body, []byte(",")); n > maxCommas && !putsRawValue(r) {
		return nil, hastate.ToStatus(&hastate.LimitError{
			Limit:   "commas in a request body",
			Maximum: maxCommas,
			Actual:  uint64(n),
		})
	}
	// The gateway would ignore a misplaced argument, which may be an epoch or a dry run.
	switch takesBody := r.Method == http.MethodPost || r.Method == http.MethodPut; {
	case putsRawValue(r):
	case takesBody && r.URL.RawQuery != "":
		return nil, status.Errorf(codes.InvalidArgument, "%s takes its arguments in a JSON body, not in the query",
			r.Method)
	case !takesBody && len(body) > 0:
		return nil, status.Errorf(codes.InvalidArgument, "%s takes its arguments in the query, not in a body", r.Method)
	case r.Method == http.MethodPut && len(body) == 0: // it would replace a value with an empty one
		return nil, status.Error(codes.InvalidArgument, "PUT needs a JSON body")
	case len(body) > 0 && !json.Valid(body):
		return nil, status.Errorf(codes.InvalidArgument, "the request body is not one JSON value: %v",
			json.Unmarshal(body, new(struct{})))
	}
	conditions, err := parseConditions(w, r)
	if err != nil {
		return nil, err
	}
	r = r.Clone(context.WithValue(r.Context(), conditionsKey{}, conditions))
	r.URL.RawQuery, err = expandPeriod(r.URL.RawQuery, time.Now())
	if err != nil {
		return nil, err
	}
	r = r.WithContext(context.WithValue(r.Context(), queryKey{}, r.URL.Query()))
	r.Body = io.NopCloser(bytes.NewReader(body))
	r.URL.RawPath = r.URL.EscapedPath() // or the gateway decodes %25 twice
	return r, nil
}

func bodyTooLarge(size int64) error {
	return &runtime.HTTPStatusError{
		HTTPStatus: http.StatusRequestEntityTooLarge,
		Err: hastate.ToStatus(&hastate.LimitError{
			Limit:   "bytes of a request body",
			Maximum: maxBodyBytes,
			Actual:  uint64(size),
		}),
	}
}
