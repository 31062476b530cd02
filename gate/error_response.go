// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/hastate/hastate/gate/internal/clientside"
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
)

// codeGone is the status in logs and metrics of a request whose client has left.
const codeGone = 499

// fail responds to a request that has no response from a model server.
func (g *Gate) fail(w http.ResponseWriter, r *http.Request, err error) {
	x := requestOf(r.Context())
	reply := w.(*reply)
	var f *protocol.Failure
	switch {
	case x.Body != nil && x.Body.Refusal.Load() != nil: // the server got an incomplete request
		f = x.Body.Refusal.Load()
	case errors.As(err, &f):
		x.rerouted = x.MayReroute && f.Code == exchange.CodeRerouted
		if x.rerouted {
			return
		}
	case x.Slow.Load():
		f = &protocol.Failure{Status: http.StatusRequestTimeout, Reason: exchange.ErrSlow.Error()}
	case errors.Is(err, context.Canceled):
		reply.code = codeGone
		panic(http.ErrAbortHandler) // the client has left
	case x.Result.Status != 0: // the reverse proxy cannot pass the response on, such as an unrequested upgrade
		f = &protocol.Failure{Status: http.StatusBadGateway, Started: true, Reason: err.Error()}
	default: // such as the cause with which the node stops
		f = &protocol.Failure{
			Status:  http.StatusServiceUnavailable,
			Started: x.Owner != nil && x.Owner.Attempted(),
			Reason:  err.Error(),
		}
	}
	x.Upload.Resolve(false)
	h := w.Header()
	if x.app != nil && (!x.FromGate() || f.Status < http.StatusInternalServerError) {
		if f.Status < http.StatusInternalServerError {
			h.Set(protocol.HeaderRefusal, protocol.RefusedClient)
		}
		h.Set(protocol.HeaderReason, f.Reason)
	} else if x.FromGate() {
		f.Write(w)
		return
	}
	h.Set("Cache-Control", "no-store")
	if f.Status == http.StatusServiceUnavailable || f.Status == http.StatusTooManyRequests {
		h.Set("Retry-After", strconv.Itoa(max(1, int(math.Ceil(f.RetryAfter.Seconds())))))
	}
	// SDKs sleep for all of Retry-After, and would carry a request that crashes servers to the next
	// one.
	if f.RetryAfter > time.Minute || clientside.Exhausted(x.Exchange) {
		h.Set(protocol.HeaderShouldRetry, "false")
	}
	if f.Status == http.StatusUnauthorized {
		h.Set("WWW-Authenticate", "Bearer")
	}
	if r.Header.Get("Origin") != "" && (f.Status == http.StatusTooManyRequests || f.Status == http.StatusUnauthorized) {
		h.Set("Access-Control-Allow-Origin", "*") // or a browser reports only a network error
		h.Set("Access-Control-Expose-Headers", "Retry-After, "+protocol.HeaderShouldRetry)
	}
	writeFailure(w, r, x.Exchange, f)
}

// writeFailure uses the error format that the client expects: that of gRPC, or of its HTTP API.
func writeFailure(w http.ResponseWriter, r *http.Request, x *exchange.Exchange, f *protocol.Failure) {
	text := fmt.Sprintf("no response from the primary of group %q: %s", x.Group, f.Reason)
	if f.Status < http.StatusInternalServerError {
		text = fmt.Sprintf("group %q: %s", x.Group, f.Reason) // the client's doing, not the primary's
	}
	switch {
	case f.Code != "":
		text = f.Reason
	case f.Started:
		text += ": the request may have had an effect, retry only if it is idempotent"
	case f.Status == http.StatusServiceUnavailable:
		text += ": the request was not processed, try again"
	}
	h := w.Header()
	if x.GRPC {
		// The status is in the headers when nothing else follows.
		h.Set("Content-Type", "application/grpc")
		h.Set("Grpc-Status", strconv.Itoa(int(grpcCode(f))))
		h.Set("Grpc-Message", url.PathEscape(text))
		w.WriteHeader(http.StatusOK)
		return
	}
	h.Set("Content-Type", "application/json")
	w.WriteHeader(f.Status)
	// The client may have left.
	_, _ = w.Write(dialect.WithErrorCode(dialect.ErrorBody(r.URL.Path, f.Status, text), f.Code))
}

// grpcCode is UNAVAILABLE, which clients retry by themselves, only if the request did not start.
func grpcCode(f *protocol.Failure) codes.Code {
	switch {
	case f.Started:
		return codes.Aborted
	case f.Status == http.StatusUnauthorized:
		return codes.Unauthenticated
	case f.Status == http.StatusForbidden:
		return codes.PermissionDenied
	case f.Status == http.StatusTooManyRequests || f.Status == http.StatusRequestEntityTooLarge:
		return codes.ResourceExhausted
	case f.Status == http.StatusNotFound:
		return codes.NotFound
	case f.Status == http.StatusServiceUnavailable || f.Status == http.StatusBadGateway:
		return codes.Unavailable
	}
	return codes.InvalidArgument
}
