// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/hastate/hastate/internal/gate/clientside"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// codeGone is the status in logs and metrics of a request whose client has left.
const codeGone = 499

// fail responds to a request that has no response from a model server. It panics with
// http.ErrAbortHandler if the client has left.
func (g *Gate) fail(w http.ResponseWriter, r *http.Request, err error) {
	call := requestOf(r.Context())
	failure, clientLeft := call.failureFor(err)
	if clientLeft {
		call.reply.code = codeGone
		panic(http.ErrAbortHandler)
	}
	if call.MayReroute && failure.Code == exchange.CodeRerouted {
		call.restart = atNewerGate // no failure: the Gate with the newer settings takes the request
		return
	}

	if call.target.search.goesOn(failure.Status) {
		call.leaveGroup()
		return
	}

	// An application gate's certificate may have expired while the request was waiting.
	if g.cfg.app != nil && failure.Status == http.StatusServiceUnavailable && !failure.Started {
		failure = cmp.Or(g.cfg.app.expiryFailure(), failure)
	}
	call.failure = failure

	// A client that waits for 100 Continue need not send its body anymore.
	const askForBody = false
	call.Upload.Resolve(askForBody)

	// If another gate has chosen this server, it gets the failure in the gates' own format, and
	// decides whether to retry. The exception is a 4xx for an application gate, which passes that
	// on to its client unchanged.
	header := w.Header()
	refusesAppClient := call.head.app != nil && failure.Status < http.StatusInternalServerError
	if call.FromGate() && !refusesAppClient {
		failure.Write(w)
		return
	}

	// The rest get the client's format. An application gate also gets the facts in headers.
	if refusesAppClient {
		header.Set(protocol.HeaderRefusal, protocol.RefusedClient)
	}
	if call.head.app != nil {
		failure.Describe(header)
	}

	if call.mustNotRetry(failure) && invitesRetry(failure.Status) {
		lost := *failure
		lost.Status = http.StatusBadGateway
		failure = &lost
	}
	call.setFailureHeaders(header, failure)
	if failure.Status == http.StatusUnauthorized {
		header.Set("WWW-Authenticate", g.challenge(call, r))
	}
	allowOrigin(header, r)
	if call.head.app == nil && g.passPreflight(w, r) {
		return
	}
	writeFailure(w, r, call, failure)
}

// failureFor returns the failure that explains an error of decide or of the reverse proxy. If
// the client has left, there is none.
func (call *request) failureFor(err error) (failure *protocol.Failure, clientLeft bool) {
	switch {
	case call.Body != nil && call.Body.Refusal.Load() != nil:
		// The gate has aborted the upload, so err only says that the server got an incomplete
		// request.
		return call.Body.Refusal.Load(), false
	case call.content.forbidden.Load():
		return call.Reject("key", keyForbidden()), false
	case errors.As(err, &failure):
		return failure, false
	case call.Slow.Load():
		return &protocol.Failure{Status: http.StatusRequestTimeout, Reason: exchange.ErrSlow.Error()}, false
	case errors.Is(err, context.Canceled):
		return nil, true
	case call.Result.Status != 0:
		// A server has responded, but with something that the reverse proxy cannot pass on, such as
		// an upgrade that the client did not request.
		return &protocol.Failure{Status: http.StatusBadGateway, Started: true, Reason: err.Error()}, false
	default:
		// For example, err is the cause with which the node stops.
		failure = protocol.Unavailable(err.Error())
		failure.Kind = exchange.KindOf(err)
		failure.Started = call.Owner != nil && call.Owner.Attempted()
		return failure, false
	}
}

// unrouted returns what writeFailure needs to know of a request that is refused before it is opened.
func unrouted(r *http.Request) *request {
	return &request{Exchange: &exchange.Exchange{GRPC: isGRPC(r)}}
}

// mustNotRetry reports whether a request may have had an effect that the client's retry would repeat.
// That includes a turn whose key the gate has supplied, because the retry would get another.
func (call *request) mustNotRetry(failure *protocol.Failure) bool {
	isInference := call.Info.Repeatable && !clientside.IsTurn(call.Exchange)
	mayHaveEffect := !isInference && !call.Info.Idempotent && !call.head.webSocket
	return failure.Started && mayHaveEffect && !call.GRPC // a gRPC status says it by itself
}

// invitesRetry reports whether a status tells a client that its request was not processed.
func invitesRetry(status int) bool {
	return status == http.StatusTooManyRequests || status == http.StatusServiceUnavailable
}

// setFailureHeaders tells a client whether and when to retry.
func (call *request) setFailureHeaders(header http.Header, failure *protocol.Failure) {
	header.Set("Cache-Control", "no-store")
	if invitesRetry(failure.Status) {
		header.Set("Retry-After", strconv.Itoa(retrySeconds(failure)))
	}

	// Tell SDKs not to retry if they would sleep for a long Retry-After, if so many servers have
	// failed with this request that it may be crashing them, or if it could take effect twice.
	longWait := failure.RetryAfter > time.Minute
	if longWait || clientside.Exhausted(call.Exchange) || call.mustNotRetry(failure) {
		header.Set(protocol.HeaderShouldRetry, "false")
	}
}

// retrySeconds returns a failure's Retry-After. Load refuses many clients at once, so those get
// different times. A client's own limit says exactly when it may return.
func retrySeconds(failure *protocol.Failure) int {
	const spread = 5
	seconds := max(1, int(math.Ceil(failure.RetryAfter.Seconds())))
	if failure.RetryAfter == 0 || isOwnLimit(failure) {
		return seconds
	}
	return seconds + rand.IntN(spread) //nolint:gosec // it is no secret
}

// isOwnLimit reports whether a failure is about a limit of the client or of its key.
func isOwnLimit(failure *protocol.Failure) bool {
	return failure != nil && (failure.Rejection == "rate" || failure.Rejection == "concurrent")
}

// writeFailure uses the error format that the client expects: that of gRPC, or of its HTTP API.
func writeFailure(w http.ResponseWriter, r *http.Request, call *request, failure *protocol.Failure) {
	message := failureMessage(call.Exchange, failure)
	header := w.Header()

	// gRPC has its status in the headers when nothing else follows.
	if call.GRPC {
		header.Set("Content-Type", "application/grpc")
		header.Set("Grpc-Status", strconv.Itoa(int(grpcCode(failure, call.isGRPCStream()))))
		header.Set("Grpc-Message", url.PathEscape(message))
		w.WriteHeader(http.StatusOK)
		return
	}

	writeErrorBody(w, failure.Status, errorBody(r.URL.Path, failure, message))
}

// errorBody returns the JSON of a failure, in the format of the API at path.
func errorBody(path string, failure *protocol.Failure, message string) []byte {
	return dialect.WithErrorCode(dialect.ErrorBody(path, failure.Status, message), errorCode(failure))
}

func writeErrorBody(w http.ResponseWriter, status int, body []byte) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(body) // the client may have left
}

// errorCode returns the code that replaces the API's usual one, or "". Of another gate's failure, only
// the kind is known.
func errorCode(failure *protocol.Failure) string {
	if failure.Kind == protocol.KindBusy {
		return "gate_busy"
	}
	return failure.Code
}

// failureMessage returns the text for the client, which says whether a retry is safe. A failure
// with a Code has its whole text in Reason.
func failureMessage(call *exchange.Exchange, failure *protocol.Failure) string {
	if failure.Code != "" {
		return failure.Reason
	}

	message := fmt.Sprintf("no response from the %s of group %q: %s", call.ServerNoun(), call.Group, failure.Reason)
	if failure.Status < http.StatusInternalServerError || failure.Kind == protocol.KindBusy { // no fault of the server
		message = fmt.Sprintf("group %q: %s", call.Group, failure.Reason)
	}
	switch {
	case failure.Started:
		message += ": the request may have had an effect, retry only if it is idempotent"
	case failure.Status == http.StatusServiceUnavailable:
		message += ": the request was not processed, try again"
	}
	return message
}

// grpcCode returns a failure's gRPC status. Clients retry UNAVAILABLE by themselves, so a unary call
// gets that only if it did not start. A lost stream always does, so that its client reconnects.
func grpcCode(failure *protocol.Failure, isStream bool) codes.Code {
	if failure.Started && isStream {
		return codes.Unavailable
	}
	if failure.Started {
		return codes.Aborted
	}
	switch failure.Status {
	case http.StatusUnauthorized:
		return codes.Unauthenticated
	case http.StatusForbidden:
		return codes.PermissionDenied
	case http.StatusTooManyRequests, http.StatusRequestEntityTooLarge:
		return codes.ResourceExhausted
	case http.StatusNotFound:
		return codes.NotFound
	case http.StatusServiceUnavailable, http.StatusBadGateway:
		return codes.Unavailable
	}
	return codes.InvalidArgument
}
