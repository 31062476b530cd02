// SPDX-License-Identifier: Apache-2.0

// Package exchange has what both halves of a gate share: the facts about a request, its result, and
// the events that end its attempts. What only one half needs belongs in that half.
package exchange

import (
	"context"
	"log/slog"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/singleflight"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/clientlimit"
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/reqinfo"
	"github.com/hastate/hastate/gate/internal/routing"
	"github.com/hastate/hastate/gate/internal/splice"
	"github.com/hastate/hastate/gate/internal/suspects"
	"github.com/hastate/hastate/gate/internal/upstream"
	"github.com/hastate/hastate/gate/resume"
)

// Config is one gate's settings and shared state.
type Config struct {
	Node    string
	Cluster *routing.View
	Peers   *upstream.Peers
	Log     *slog.Logger
	// Routes has the policy of each route.
	Routes         []Policy
	Limits         Limits
	TrustedProxies []netip.Prefix
	// HasKeys is set if clients need API keys, and IsApp in an application gate.
	HasKeys, IsApp bool
	// Cooldown and ProbeTimeout differ from their defaults only in tests. The latter is then not 0.
	Cooldown, ProbeTimeout time.Duration
	Rejections             *prometheus.CounterVec

	// Attempts are all that run, at local servers or at other gates.
	Attempts Table
	// Kept counts the bytes in memory, against Limits.KeptBytes.
	Kept         atomic.Int64
	Suspects     suspects.Table
	HealthChecks singleflight.Group
	// Stopping is set once other gates may no longer reach this one, and Replaced once an
	// application gate has newer settings.
	Stopping, Replaced atomic.Bool
}

// Limits are those of gate.Limits that the halves need.
type Limits struct {
	Held      int
	HoldTime  time.Duration
	KeptBytes int64
	KeptBody  int64
}

// Role says who has sent a request, and so which half serves it and which checks it must pass.
type Role uint8

// The roles. They are bits, so that a Role can be a set.
const (
	// Client is an ordinary client. This gate chooses the server.
	Client Role = 1 << iota
	// Member is another member's gate, which has checked the request and chosen the local server.
	Member
	// App is an application gate that has chosen the local server. It is not trusted.
	App
	// Relay is an application gate that lets this gate choose, because only members have some
	// secrets.
	Relay
)

// Policy is the part of a gate.Route that the halves act on.
type Policy struct {
	Group    string
	Balance  string
	Resume   resume.Mode
	Fallback *Fallback
	Standbys bool
	Warm     bool
	Protect  bool
}

// The values of Policy.Balance and Fallback.Targets. FallbackURL stands for a URL in headers and
// metrics.
const (
	BalanceSpread, BalanceSpill                 = "spread", "spill"
	FallbackStandby, FallbackLocal, FallbackURL = "standby", "local", "url"
)

// Fallback is gate.Fallback.
type Fallback struct {
	Targets       []string
	Authorization func() string
	Model         string
}

// URL returns the URL among the targets, or "". f may be nil.
func (f *Fallback) URL() string {
	if f == nil || len(f.Targets) == 0 || !strings.Contains(f.Targets[len(f.Targets)-1], "://") {
		return ""
	}
	return f.Targets[len(f.Targets)-1]
}

// Exchange is one request and its response. The gate's checks fill in the facts, which do not
// change once the first attempt has started.
type Exchange struct {
	Policy
	Config *Config
	Info   reqinfo.Info
	Role   Role
	From   Sender
	Began  time.Time
	// ID is in each attempt and log line. Digest is empty unless the request could crash a server.
	ID, Digest string
	// Named is set if the client chose the group, and Idempotent if the request may run twice.
	Named, GRPC, Idempotent bool
	// RewriteHost is set if the server gets its own address as Host, and MayDetach if the request
	// may finish on a former primary.
	RewriteHost, MayDetach bool
	// KeyName names the client's API key, or is empty. Client is nil on a route without client
	// limits.
	KeyName string
	Client  *clientlimit.Client
	// Alias is the model that the client named, if the server gets another name.
	Alias string
	// Body may be nil. Length is its length or -1, and MaxBody the client's limit or 0.
	Body    *buffer.Body
	Length  int64
	MaxBody int64

	// Copies counts what else the request holds in memory.
	Copies buffer.Reservation
	Upload Upload
	// Slow is set when the client has timed out, and Answered once the response has begun.
	Slow, Answered atomic.Bool
	// Cancel ends the whole exchange.
	Cancel context.CancelCauseFunc
	// KeepAlive shows a waiting client that its request is alive, if its API allows that. Only the
	// request's own goroutine may call it, before the response. begin allows it to send the headers
	// for that.
	KeepAlive func(begin bool)
	// MayReroute is set while an application gate could start the request over with other routes.
	MayReroute bool
	// Owner is nil until a half takes the request.
	Owner Owner
	// Spans and Sample may be nil.
	Spans  *Spans
	Sample *Sample
	Result Result
}

// Sender is what another gate says about its request.
type Sender struct {
	// Origin names the gate if a drain may ask it to move the stream.
	Origin string
	// Epoch is 0 if the request needs no lease. Placement is nil unless it is balanced.
	Epoch     uint64
	Placement *protocol.Placement
	// Resends is set if the gate would send the request to another server.
	AsFallback, Resends bool
	// Prefilled is protocol.HeaderPrefilled. An application gate's own probes have none.
	Prefilled string
}

// Result is what became of a request, for error messages, logs, metrics and traces.
type Result struct {
	// Node, Status and Fallback describe the latest response. They are zero if there was none.
	Node, Fallback string
	Status         int
	// RefusedByMember is set at an application gate if that response is a member's refusal of the
	// client.
	RefusedByMember bool
	Retries         int
	// Held is how long the request has waited for a primary, and Queued for a place in a full pool.
	Held, Queued time.Duration
	// Fault is what the latest server said if it ended the stream itself, or nil.
	Fault *splice.FaultError
	// Restarted is set if a server started over after the client had some reasoning.
	Restarted bool
	// Unprotected is the first reason why the request would not have survived, and Buffered why
	// text was held back.
	Unprotected, Buffered *dialect.Obstacle
	// NotResumed is why a cut stream is not resumed.
	NotResumed string
	// GaveUp is set if a stream ends because it has lost too many servers.
	GaveUp bool
}

// Owner is the half's state for a request.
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
	// Code is the status for metrics, and Header has the response's headers and trailers.
	Code   int
	Header http.Header
	// Complete is set unless the response was cut, and Waiting if the client is still there.
	Complete, Waiting bool
}

// Broken reports whether the client waits for the rest of a response that was cut.
func (o Outcome) Broken() bool { return !o.Complete && o.Waiting }

// Copy returns an exchange with the same facts, but without Alias, Client, the body or any
// progress.
func (x *Exchange) Copy() *Exchange {
	return &Exchange{
		Policy:      x.Policy,
		Config:      x.Config,
		Info:        x.Info,
		Role:        x.Role,
		From:        x.From,
		Began:       x.Began,
		ID:          x.ID,
		Digest:      x.Digest,
		Named:       x.Named,
		GRPC:        x.GRPC,
		Idempotent:  x.Idempotent,
		RewriteHost: x.RewriteHost,
		MayDetach:   x.MayDetach,
		KeyName:     x.KeyName,
		Length:      x.Length,
		MaxBody:     x.MaxBody,
		Copies:      buffer.Reservation{InUse: &x.Config.Kept},
	}
}

// FromGate reports whether another gate has chosen the local server, and decides about retries.
func (x *Exchange) FromGate() bool { return x.Role&(Member|App) != 0 }

// Trusted reports whether the request has passed the checks at another member.
func (x *Exchange) Trusted() bool { return x.Role == Member }

// NeedsSlot reports whether the request counts against a server's capacity.
func (x *Exchange) NeedsSlot() bool { return x.Length != 0 && !x.Info.Unrated }

// LocalGate stands for this gate among those that send requests. No node has that ID.
const LocalGate = "/"

// SenderName returns the gate of a balanced request's client.
func (x *Exchange) SenderName() string {
	if x.FromGate() {
		return x.From.Placement.Gate
	}
	return LocalGate
}

// Label returns the group for metrics. Clients cannot make up new ones.
func (x *Exchange) Label() string {
	if x.Named && x.Result.Node == "" {
		return ""
	}
	return x.Group
}

// Identify gives a response the request's ID, unless the server has set one of its own.
func (x *Exchange) Identify(response http.Header) {
	if response.Get(protocol.HeaderPublicID) == "" {
		response.Set(protocol.HeaderPublicID, x.ID)
	}
}

// Log returns the logger for a request that has ended.
func (x *Exchange) Log(o Outcome) *slog.Logger {
	if id := o.Header.Get(protocol.HeaderPublicID); id != x.ID && id != "" {
		return x.Config.Log.With("request_id", id, "gate_request_id", x.ID)
	}
	return x.Config.Log.With("request_id", x.ID)
}
