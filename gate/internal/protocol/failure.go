// SPDX-License-Identifier: Apache-2.0

package protocol

import (
	"net/http"
	"strings"
	"time"
)

// Failure is why a request got no response from a model server.
type Failure struct {
	Status int
	// Started is set if the server may have run some of the request.
	Started bool
	// Final is set if waiting would not help.
	Final  bool
	Reason string
	Cause  error
	// Code replaces the error code in the OpenAI API, unless it is empty.
	Code string
	// Refusal tells the other gate to do more than retry. It may be empty.
	Refusal string
	// Rejection is the reason under which the gate has counted its refusal of the client, or empty.
	Rejection string
	// RetryAfter is how long a client that got 429 should wait.
	RetryAfter time.Duration
}

func (f *Failure) Error() string { return f.Reason }
func (f *Failure) Unwrap() error { return f.Cause }

// Outcome returns the value of HeaderOutcome.
func (f *Failure) Outcome() string {
	if f.Started {
		return OutcomeUnknown
	}
	return OutcomeNotStarted
}

// Write reports the failure to another gate.
func (f *Failure) Write(w http.ResponseWriter) {
	h := w.Header()
	h.Set(HeaderOutcome, f.Outcome())
	h.Set(HeaderReason, f.Reason)
	if f.Refusal != "" {
		h.Set(HeaderRefusal, f.Refusal)
	}
	h.Set("Content-Length", "0")
	w.WriteHeader(f.Status)
}

// ReadFailure reads the headers with which another gate reports a failure.
func ReadFailure(h http.Header) *Failure {
	f := &Failure{
		Status:  http.StatusBadGateway,
		Started: h.Get(HeaderOutcome) != OutcomeNotStarted,
		Reason:  h.Get(HeaderReason),
		Refusal: h.Get(HeaderRefusal),
	}
	switch {
	case f.Refusal != "": // releases up to 0.3.0 send only the reason
	case f.Reason == ReasonFull:
		f.Refusal = RefusedFull
	case strings.Contains(f.Reason, ReasonUnknownGate):
		f.Refusal = RefusedPass
	}
	return f
}

// UnavailableIf returns the failure of a request that did not start, or nil.
func UnavailableIf(yes bool, reason string) *Failure {
	if !yes {
		return nil
	}
	return &Failure{Status: http.StatusServiceUnavailable, Reason: reason}
}

// Refuse returns a failure that the other gate acts on.
func Refuse(refusal, reason string) *Failure {
	return &Failure{Status: http.StatusServiceUnavailable, Refusal: refusal, Reason: reason}
}

// BadRequest returns err as a failure with status 400.
func BadRequest(err error) *Failure {
	return &Failure{Status: http.StatusBadRequest, Reason: err.Error()}
}
