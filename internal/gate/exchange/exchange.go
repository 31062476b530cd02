// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"context"
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/clientlimit"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/splice"
	"github.com/hastate/hastate/internal/gate/traffic"
)

// Exchange is one request and its response.
type Exchange struct {
	Facts
	Config *Config
	// Client is nil on a route without client limits.
	Client *clientlimit.Client
	// Body is the request body. It may be nil.
	Body *buffer.Body
	// Copies counts what the request holds in memory besides Body.
	Copies buffer.Reservation
	Upload Upload
	// Slow is set once the client has timed out.
	Slow atomic.Bool
	// Answered is set once the response has begun.
	Answered atomic.Bool
	// Cancel ends the whole exchange.
	Cancel context.CancelCauseFunc
	// KeepAlive shows a waiting client that its request is alive, if its API allows that. begin
	// allows it to send the response headers for that. Only the request's own goroutine may call
	// it, before the response.
	KeepAlive func(begin bool)
	// MayReroute is set while an application gate could start the request over with other routes.
	MayReroute bool
	// Owner is nil until a half takes the request.
	Owner Owner
	// Spans is nil unless the gate traces requests.
	Spans *Spans
	// Sample is nil unless BeginSample was called.
	Sample *Sample
	Result Result
}

// Copy returns an exchange with the same facts, but without Client, the body or any progress.
func (e *Exchange) Copy() *Exchange {
	return &Exchange{Facts: e.Facts, Config: e.Config, Copies: buffer.Reservation{InUse: &e.Config.Kept}}
}

// Result is what became of a request, for error messages, logs, metrics and traces.
type Result struct {
	// Node is where the latest response came from, or empty if there was none.
	Node string
	// Fallback is the kind of fallback target that sent the latest response, or empty.
	Fallback string
	// Status is that of the latest response, or 0 if there was none.
	Status int
	// RefusedByMember is set at an application gate if that response is a member's refusal of the
	// client.
	RefusedByMember bool
	// MemberReason is what that member gave as the reason.
	MemberReason string
	Retries      int
	// Lost is set once a server has failed while it had the request.
	Lost bool
	// GotError is set once a server of a pool has answered it with 500.
	GotError bool
	// Held is how long the request has waited for a primary.
	Held time.Duration
	// Queued is how long the request has waited for a slot in a full pool.
	Queued time.Duration
	// Fault is what the latest server said if it ended the stream itself, or nil.
	Fault *splice.FaultError
	// EndedInError is set if the stream that this gate has sent reports a failure of its server.
	EndedInError bool
	// Restarted is set if a server started over after the client had some reasoning.
	Restarted bool
	// Unprotected is the first reason why the request would not have survived the loss of its
	// server, or nil.
	Unprotected *dialect.Obstacle
	// Buffered is why text was held back, or nil.
	Buffered *dialect.Obstacle
	// NotResumed is why a cut stream is not resumed.
	NotResumed string
	// GaveUp is set if a stream ends because it has lost too many servers.
	GaveUp bool
}

// Owner is the state that a half of the gate keeps for a request.
type Owner interface {
	// Handle decides what an event means for one of the request's attempts, and does that.
	Handle(*Attempt, Event) attempts.Action
	// Cause returns the error with which an event canceled the latest attempt, or nil.
	Cause() error
	// Attempted reports whether any server was tried.
	Attempted() bool
	// Record calls End, and counts and logs how the request ended.
	Record(Outcome)
	// End ends the current attempt. It may be called again.
	End()
}

// Outcome is how a request ended for its client.
type Outcome struct {
	// Code is the status for metrics.
	Code int
	// Header has the response's headers and trailers.
	Header http.Header
	// Complete is set unless the response was cut.
	Complete bool
	// Waiting is set if the client is still connected.
	Waiting bool
	// Ending classifies the request, and Cause explains it for the log. Both are zero unless the
	// request is a client's.
	Ending traffic.Ending
	Cause  string
}

// Broken reports whether the client waits for the rest of a response that was cut.
func (o Outcome) Broken() bool { return !o.Complete && o.Waiting }

// ServerNoun returns what messages call the request's server, which on a balanced route need not be
// the primary.
func (e *Exchange) ServerNoun() string {
	if e.Balance != "" {
		return "model server"
	}
	return "primary"
}

// LocalGate stands for this gate among those that send requests. No node has that ID.
const LocalGate = "/"

// SenderName returns the name of the gate at which the client sent a balanced request.
func (e *Exchange) SenderName() string {
	if e.FromGate() {
		return e.From.Placement.Gate
	}
	return LocalGate
}

// Label returns the group for metrics. A group that the client named is left out until a node has
// responded, so that clients cannot make up label values.
func (e *Exchange) Label() string {
	if e.Named && e.Result.Node == "" {
		return ""
	}
	return e.Group
}

// Identify gives a response the request's ID, unless the server has set one of its own.
func (e *Exchange) Identify(response http.Header) {
	if response.Get(protocol.HeaderPublicID) == "" {
		response.Set(protocol.HeaderPublicID, e.ID)
	}
}

// Log returns the logger for a request that has ended. Its request_id is the one that the client
// saw, which may be the server's.
func (e *Exchange) Log(outcome Outcome) *slog.Logger {
	publicID := outcome.Header.Get(protocol.HeaderPublicID)
	if publicID != "" && publicID != e.ID {
		return e.Config.Log.With("request_id", publicID, "gate_request_id", e.ID)
	}
	return e.Config.Log.With("request_id", e.ID)
}

// CodeRerouted marks the failure that Rerouted returns. No client sees it.
const CodeRerouted = "rerouted"

// Rerouted returns the failure that makes a waiting request start over with an application gate's
// newer routes, or nil if it stays here. The caller must know that no server has started it.
func (e *Exchange) Rerouted() *protocol.Failure {
	if !e.MayReroute || !e.Config.Replaced.Load() {
		return nil
	}

	// The request can start over only if its whole body can be read again. With Once, the body is
	// freed after one attempt.
	_, whole := e.Body.Whole(e.Length)
	hasBody := e.Length != 0
	if hasBody && (!whole || e.Body.Once) {
		return nil
	}
	return &protocol.Failure{
		Status: http.StatusServiceUnavailable,
		Code:   CodeRerouted,
		Reason: "the routes have changed",
	}
}
