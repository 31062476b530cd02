// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/hastate/hastate/gate/internal/dialect"
)

// codeGone is what the log and the metrics say of a client that did not wait for its answer.
const codeGone = 499

// fail answers a request for which there is no answer of an instance.
func (g *Gate) fail(w http.ResponseWriter, r *http.Request, err error) {
	x, reply := exchangeOf(r.Context()), w.(*reply)
	var f *failure
	switch {
	case x.body != nil && x.body.refusal.Load() != nil: // the server got an incomplete request
		f = x.body.refusal.Load()
	case errors.As(err, &f):
	case x.slow.Load():
		f = &failure{status: http.StatusRequestTimeout, reason: errSlow.Error()}
	case errors.Is(err, context.Canceled):
		reply.code = codeGone
		panic(http.ErrAbortHandler) // nobody reads an answer
	case x.status != 0: // the reverse proxy cannot pass the response on, such as an unrequested upgrade
		f = &failure{status: http.StatusBadGateway, started: true, reason: err.Error()}
	default: // such as the cause with which the node stops
		f = &failure{status: http.StatusServiceUnavailable, started: x.at != (target{}), reason: err.Error()}
	}
	x.goOn(false)
	h := w.Header()
	if x.guest != nil && (!x.peer || f.status < http.StatusInternalServerError) {
		if f.status < http.StatusInternalServerError {
			h.Set(headerRefusal, refusedClient)
		}
		h.Set(headerReason, f.reason)
	} else if x.peer {
		h.Set(headerOutcome, outcomeOf(f))
		h.Set(headerReason, f.reason)
		if f.refusal != "" {
			h.Set(headerRefusal, f.refusal)
		}
		h.Set("Content-Length", "0")
		w.WriteHeader(f.status)
		return
	}
	h.Set("Cache-Control", "no-store")
	if f.status == http.StatusServiceUnavailable || f.status == http.StatusTooManyRequests {
		h.Set("Retry-After", strconv.Itoa(max(1, int(math.Ceil(f.retryAfter.Seconds())))))
	}
	// SDKs sleep for all of Retry-After, and would carry a request that crashes servers to the next one.
	if f.retryAfter > time.Minute || x.exhausted() {
		h.Set(headerShouldRetry, "false")
	}
	if f.status == http.StatusUnauthorized {
		h.Set("WWW-Authenticate", "Bearer")
	}
	if r.Header.Get("Origin") != "" && (f.status == http.StatusTooManyRequests || f.status == http.StatusUnauthorized) {
		h.Set("Access-Control-Allow-Origin", "*") // or a browser reports only a network error
		h.Set("Access-Control-Expose-Headers", "Retry-After, "+headerShouldRetry)
	}
	writeFailure(w, r, x, f)
}

// outcomeOf is the word of headerOutcome for a failure.
func outcomeOf(f *failure) string {
	if f.started {
		return unknown
	}
	return notStarted
}

// writeFailure speaks as the servers do that the client expects: gRPC, the OpenAI API, or
// plain JSON as most others.
func writeFailure(w http.ResponseWriter, r *http.Request, x *exchange, f *failure) {
	text := fmt.Sprintf("no response from the primary of group %q: %s", x.Group, f.reason)
	if f.status < http.StatusInternalServerError {
		text = fmt.Sprintf("group %q: %s", x.Group, f.reason) // the client's doing, not the primary's
	}
	switch {
	case f.code != "":
		text = f.reason
	case f.started:
		text += ": the request may have had an effect, retry only if it is idempotent"
	case f.status == http.StatusServiceUnavailable:
		text += ": the request was not processed, try again"
	}
	h := w.Header()
	if x.grpc {
		// The status is in the headers when nothing else follows.
		h.Set("Content-Type", "application/grpc")
		h.Set("Grpc-Status", strconv.Itoa(int(grpcCode(f))))
		h.Set("Grpc-Message", url.PathEscape(text))
		w.WriteHeader(http.StatusOK)
		return
	}
	h.Set("Content-Type", "application/json")
	w.WriteHeader(f.status)
	_, _ = w.Write(dialect.WithErrorCode(dialect.ErrorBody(r.URL.Path, f.status, text), f.code)) // the client is gone: nobody to tell
}

// jsonLine encodes v as one line of JSON.
func jsonLine(v any) []byte {
	line, err := json.Marshal(v)
	if err != nil {
		return []byte("{}\n") // strings and numbers can always be written
	}
	return append(line, '\n')
}

// grpcCode is UNAVAILABLE, on which clients try again by themselves, only if nothing was done.
func grpcCode(f *failure) codes.Code {
	switch {
	case f.started:
		return codes.Aborted
	case f.status == http.StatusUnauthorized:
		return codes.Unauthenticated
	case f.status == http.StatusForbidden:
		return codes.PermissionDenied
	case f.status == http.StatusTooManyRequests || f.status == http.StatusRequestEntityTooLarge:
		return codes.ResourceExhausted
	case f.status == http.StatusNotFound:
		return codes.NotFound
	case f.status == http.StatusServiceUnavailable || f.status == http.StatusBadGateway:
		return codes.Unavailable
	}
	return codes.InvalidArgument
}
