// SPDX-License-Identifier: Apache-2.0

package protocol

import (
	"cmp"
	"net/http"
	"time"
)

// Kind is the cause of a failure, for the decisions of gates. They never read its reason.
type Kind string

// The kinds. A gate treats one that it does not know as KindOther.
const (
	// KindOther needs no special treatment. The empty value means the same.
	KindOther Kind = "other"
	// KindNoPrimary means that the gate has found no primary to send the request to.
	KindNoPrimary Kind = "no-primary"
	// KindDrained means that the timeout of a drain has cut the attempt.
	KindDrained Kind = "drained"
	// KindYielded is KindDrained at a spare that gives its GPUs to another model.
	KindYielded Kind = "yielded"
	// KindPrimaryOnly means that a member lets an application gate's request run only under the lease.
	KindPrimaryOnly Kind = "primary-only"
	// KindOverloaded means that the gate gets more requests than its CPU can carry.
	KindOverloaded Kind = "overloaded"
	// KindBusy means that a gate is at its limit of requests or of memory.
	KindBusy Kind = "busy"
)

// Failure is why a request got no response from a model server.
type Failure struct {
	Status int
	// Started is set if the server may have run some of the request.
	Started bool
	// Final is set if waiting would not help.
	Final bool
	Kind  Kind
	// Reason is for people.
	Reason string
	Cause  error
	// Code replaces the error code in the OpenAI API, unless it is empty.
	Code string
	// Refusal tells the other gate to do more than retry. It may be empty.
	Refusal string
	// Rejection is the reason under which the gate has counted its refusal of the client, or empty.
	Rejection string
	// RetryAfter is the least time that a client should wait who was refused for its limits or for load.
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

// Describe sets the headers that tell another gate the failure's kind and reason.
func (f *Failure) Describe(h http.Header) {
	h.Set(HeaderFailure, string(cmp.Or(f.Kind, KindOther)))
	h.Set(HeaderReason, f.Reason)
}

// Write reports the failure to another gate.
func (f *Failure) Write(w http.ResponseWriter) {
	h := w.Header()
	h.Set(HeaderOutcome, f.Outcome())
	f.Describe(h)
	if f.Refusal != "" {
		h.Set(HeaderRefusal, f.Refusal)
	}
	h.Set("Content-Length", "0")
	w.WriteHeader(f.Status)
}

// ReadFailure reads the headers with which another gate reports a failure.
func ReadFailure(h http.Header) *Failure {
	return &Failure{
		Status:  http.StatusBadGateway,
		Started: h.Get(HeaderOutcome) != OutcomeNotStarted,
		Kind:    Kind(h.Get(HeaderFailure)),
		Reason:  h.Get(HeaderReason),
		Refusal: h.Get(HeaderRefusal),
	}
}

// Unavailable returns the failure of a request that no server has started. It may be retried.
func Unavailable(reason string) *Failure {
	return &Failure{Status: http.StatusServiceUnavailable, Reason: reason}
}

// Busy is Unavailable for a gate that has no room for the request now.
func Busy(reason string) *Failure {
	failure := Unavailable(reason)
	failure.Kind = KindBusy
	failure.RetryAfter = time.Second
	return failure
}

// NoPrimary returns the failure of a request that needs a primary while none serves.
func NoPrimary() *Failure {
	failure := Unavailable("the group has no serving primary")
	failure.Kind = KindNoPrimary
	return failure
}

// UnavailableIf returns Unavailable(reason) if yes is set, and otherwise nil.
func UnavailableIf(yes bool, reason string) *Failure {
	if !yes {
		return nil
	}
	return Unavailable(reason)
}

// Refuse returns a failure that the other gate acts on.
func Refuse(refusal, reason string) *Failure {
	return &Failure{Status: http.StatusServiceUnavailable, Refusal: refusal, Reason: reason}
}

// Overloaded returns the failure with which a gate sheds a request. gate describes it.
func Overloaded(gate string) *Failure {
	return &Failure{
		Status:     http.StatusTooManyRequests,
		Final:      true,
		Kind:       KindOverloaded,
		Code:       "gate_overloaded",
		RetryAfter: time.Second,
		Reason:     gate + " gets more requests than its CPU can carry: send fewer at once, or add cores",
	}
}

// BadRequest returns err as a failure with status 400.
func BadRequest(err error) *Failure {
	return &Failure{Status: http.StatusBadRequest, Reason: err.Error()}
}

// Unauthorized returns the failure of a request without a valid key.
func Unauthorized() *Failure {
	return &Failure{Status: http.StatusUnauthorized, Rejection: "key", Reason: "the API key is missing or invalid"}
}
