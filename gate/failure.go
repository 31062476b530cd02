// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"net"
	"net/http"
	"strings"
	"time"
)

// failure is why a request got no answer of an instance.
type failure struct {
	status int
	// started: the instance may have done some of it.
	started bool
	// final: it is no use to wait.
	final  bool
	reason string
	cause  error
	// code replaces the error code in the OpenAI API, unless it is empty.
	code string
	// refusal is the value of headerRefusal, or empty.
	refusal string
	// retryAfter is when a request that got 429 may succeed.
	retryAfter time.Duration
}

func (f *failure) Error() string { return f.reason }
func (f *failure) Unwrap() error { return f.cause }

// failureIf is one of a request that did not start, or nil.
func failureIf(yes bool, reason string) *failure {
	if !yes {
		return nil
	}
	return &failure{status: http.StatusServiceUnavailable, reason: reason}
}

// refuseAs is a failure that another gate acts on.
func refuseAs(refusal, reason string) *failure {
	return &failure{status: http.StatusServiceUnavailable, refusal: refusal, reason: reason}
}

// peerFailure reads the headers with which another gate reports a failure.
func peerFailure(h http.Header) *failure {
	f := &failure{status: http.StatusBadGateway, started: h.Get(headerOutcome) != notStarted, reason: h.Get(headerReason), refusal: h.Get(headerRefusal)}
	switch {
	case f.refusal != "": // releases up to 0.3.0 send only the reason
	case f.reason == reasonFull:
		f.refusal = refusedFull
	case strings.Contains(f.reason, unknownGate):
		f.refusal = refusedPass
	}
	return f
}

// failed says what an error of a transport means. Only one of the connection being made proves that nothing was
// sent; the transport has repeated by itself what it knows to be unsent.
func failed(err error) *failure {
	f := &failure{status: http.StatusBadGateway, started: true, reason: "the connection to the primary was lost", cause: err}
	var op *net.OpError
	if errors.As(err, &op) && op.Op == "dial" && !errors.Is(err, errNoGRPC) { // waiting does not fix a wrong port
		f.started, f.reason = false, "the primary cannot be reached"
	}
	if wrong, ok := errors.AsType[*grpcAddressError](err); ok {
		f.reason = wrong.Error()
	}
	return f
}
