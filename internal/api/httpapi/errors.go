// SPDX-License-Identifier: Apache-2.0

package httpapi

import (
	"encoding/json"
	"errors"
	"net/http"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/genproto/googleapis/rpc/code"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
)

// reasons are the errors that say more than their gRPC code, or for which the gateway's HTTP status
// would mislead. Any other error has the name of its code as the reason.
var reasons = []struct {
	err    error
	name   string
	status int
}{
	{hastate.ErrFenced, "FENCED", http.StatusConflict},
	{hastate.ErrConflict, "CONFLICT", http.StatusConflict},
	{hastate.ErrClientExpired, "CLIENT_EXPIRED", http.StatusConflict},
	{hastate.ErrPrecondition, "FAILED_PRECONDITION", http.StatusConflict},
	{hastate.ErrCompacted, "COMPACTED", http.StatusGone},
	{hastate.ErrLimit, "LIMIT_EXCEEDED", http.StatusUnprocessableEntity}, // a retry does not help
	{hastate.ErrNoLeader, "NO_LEADER", http.StatusServiceUnavailable},
	{hastate.ErrNotLeader, "NOT_LEADER", http.StatusServiceUnavailable},
	{hastate.ErrOtherCluster, "OTHER_CLUSTER", http.StatusServiceUnavailable},
	{hastate.ErrOutcomeUnknown, "OUTCOME_UNKNOWN", http.StatusGatewayTimeout},
}

// errorBody is a google.rpc.Status with a reason.
type errorBody struct {
	Code    codes.Code        `json:"code"`
	Reason  string            `json:"reason"`
	Message string            `json:"message"`
	Details []json.RawMessage `json:"details"`
}

// describe returns the HTTP status and the body for a gRPC status.
func describe(st *status.Status) (int, errorBody) {
	body := errorBody{
		Code:    st.Code(),
		Reason:  code.Code(st.Code()).String(),
		Message: st.Message(),
		Details: []json.RawMessage{},
	}
	for _, detail := range st.Proto().GetDetails() {
		if encoded, err := jsonpb.Marshal(detail); err == nil { // a newer node may send an unknown type
			body.Details = append(body.Details, encoded)
		}
	}
	typed := hastate.FromStatus(st.Err())
	for _, r := range reasons {
		if errors.Is(typed, r.err) {
			body.Reason = r.name
			return r.status, body
		}
	}
	return runtime.HTTPStatusFromCode(st.Code()), body
}

// refusal returns an error with an HTTP status of its own.
func refusal(httpStatus int, c codes.Code, format string, args ...any) error {
	return &runtime.HTTPStatusError{HTTPStatus: httpStatus, Err: status.Errorf(c, format, args...)}
}

func writeError(w http.ResponseWriter, err error) {
	if errors.Is(err, errNotModified) {
		w.WriteHeader(http.StatusNotModified)
		return
	}
	httpStatus, body := describe(status.Convert(err))
	if own, ok := errors.AsType[*runtime.HTTPStatusError](err); ok {
		_, body = describe(status.Convert(own.Err))
		httpStatus = own.HTTPStatus
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(httpStatus)
	_ = json.NewEncoder(w).Encode(body) // it fails if the client has left
}

// jsonpb writes JSON as hactl does, and refuses unknown fields.
var jsonpb = &runtime.JSONPb{EmitDefaultValues: true, UseProtoNames: true}

// marshaler gives the error that ends a stream the same body as other errors.
type marshaler struct{ *runtime.JSONPb }

func (m marshaler) Marshal(v any) ([]byte, error) {
	if chunk, ok := v.(map[string]proto.Message); ok {
		if st, ok := chunk["error"].(*spb.Status); ok {
			_, body := describe(status.FromProto(st))
			return json.Marshal(map[string]errorBody{"error": body})
		}
	}
	return m.JSONPb.Marshal(v)
}

// StreamContentType implements runtime.StreamContentType.
func (marshaler) StreamContentType(any) string { return "application/x-ndjson" }
