// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"errors"
	"io"
	"net/http"
	"slices"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/clientlimit"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// admission has the path rules and the client limits of all routes. Its maps do not change.
type admission struct {
	// clients has the counts for each set of limits. Routes that point to the same one share them.
	clients map[*ClientLimits]*clientlimit.Table
	// support has separate counts for the support requests of application gates.
	support map[*ClientLimits]*clientlimit.Table
	// allowed is Settings.AllowPaths.
	allowed inference.Rules
	// denied is Settings.DenyPaths.
	denied inference.Rules
}

// newAdmission ignores errors, because Validate has accepted the settings.
func newAdmission(settings *Settings) admission {
	a := admission{
		clients: map[*ClientLimits]*clientlimit.Table{},
		support: map[*ClientLimits]*clientlimit.Table{},
	}
	a.allowed, _ = inference.Parse(settings.AllowPaths...)
	a.denied, _ = inference.Parse(settings.DenyPaths...)
	for _, route := range settings.allRoutes() {
		if limits := route.Clients; limits != nil {
			a.clients[limits], _ = limits.newTable(settings)
			a.support[limits], _ = supportLimits(limits).newTable(settings)
		}
	}
	return a
}

// newTable returns the table that enforces the limits, or why they are invalid.
func (l *ClientLimits) newTable(settings *Settings) (*clientlimit.Table, error) {
	if l.BodyBytes < 0 {
		return nil, errors.New("the body size must not be negative: omit it for no limit")
	}

	// With API keys, identify has replaced a client's key with its name in this header.
	key := l.Key
	if settings.APIKeys != nil && (key == "" || clientlimit.IsAPIKey(key)) {
		key = "header:" + protocol.HeaderClient
	}
	return clientlimit.New(clientlimit.Config{
		Key:        key,
		Rate:       l.Rate,
		Burst:      l.Burst,
		Concurrent: l.Concurrent,
		Trusted:    settings.TrustedProxies,
	})
}

// countsRequests reports whether there is a limit on the rate or on concurrent requests.
func (l *ClientLimits) countsRequests() bool { return l.Rate != "" || l.Concurrent > 0 }

// countsRequests reports whether any route has such a limit.
func (a admission) countsRequests() bool {
	for limits := range a.clients {
		if limits.countsRequests() {
			return true
		}
	}
	return false
}

// countClients returns how many clients the limits of all routes track.
func (a admission) countClients() int64 {
	var total int64
	for _, table := range a.clients {
		total += int64(table.Len())
	}
	return total
}

// isUpload reports whether the request's body is large, or may turn out to be.
func (call *request) isUpload() bool { return isUploadLength(call.Length) }

func isUploadLength(length int64) bool { return length < 0 || length > buffer.SmallBody }

// admitUpload applies the limits that do not depend on an upload's model before Parse reads the body
// for that: those of its key, and the client limits if it can take only one route.
func (g *Gate) admitUpload(call *request, r *http.Request) *protocol.Failure {
	if call.Role != exchange.Client || !call.isUpload() {
		return nil
	}
	limits := call.head.route.Clients
	differs := slices.ContainsFunc(call.head.routes, func(route Route) bool { return route.Clients != limits })
	if limits != nil && !differs {
		if failure := call.countClient(g.admission.clients[limits], r); failure != nil {
			return failure
		}
	}
	return call.countKey(r)
}

// admit applies the client limits of the request's route, and the limits of its key.
func (g *Gate) admit(call *request, r *http.Request) *protocol.Failure {
	limits := call.target.route.Clients
	if limits == nil {
		return call.countKey(r)
	}

	// A support request has its own limits, so that it does not use up those of the client.
	table := g.admission.support[limits]
	if !call.target.support {
		table = g.admission.clients[limits]
		call.MaxBody = limits.BodyBytes
	}
	if failure := call.limitBody(r); failure != nil {
		return failure
	}
	if failure := call.countClient(table, r); failure != nil {
		return failure
	}

	// A client with many requests may fill only a share of the gate's buffer. Parse may have read
	// the body before the client was known, so apply that share now: if the buffer is already
	// fuller, a large body is sent once and not kept for a retry.
	if body := call.Body; body != nil {
		share := call.MaxKept()
		shareIsReduced := share < g.cfg.Limits.KeptBytes
		overShare := shareIsReduced && g.shared.Kept.Load() > share
		body.MaxInUse = share
		body.Once = overShare && body.BytesRead > buffer.SmallBody
	}
	return call.countKey(r)
}

// countClient counts the request against its client's concurrency and rate, unless that was done.
// What clients send on their own, such as preflights and health checks, does not count against the
// rate.
func (call *request) countClient(table *clientlimit.Table, r *http.Request) *protocol.Failure {
	if call.Client != nil {
		return nil
	}
	rated := !call.head.preflight && !call.Info.Unrated
	if call.Config.IsApp && call.key.name != "" && clientlimit.IsAPIKey(call.target.route.Clients.Key) {
		r = clientlimit.WithName(r, call.key.name)
	}

	var failure *protocol.Failure
	call.Client, failure = call.admitTo(table, protocol.CountedClient, r, rated)
	if failure != nil && call.keyClient != nil {
		call.keyClient.Refund() // a refused request must not use up the key's rate
	}
	return failure
}

// countKey counts the request against its key's own limits, unless that was done. Health checks,
// model lists and support requests do not use those up.
func (call *request) countKey(r *http.Request) *protocol.Failure {
	policy := call.key.policy
	if policy == nil || policy.Limits == nil || call.keyClient != nil || call.Info.Unrated || call.target.support {
		return nil
	}

	const rated = true
	var failure *protocol.Failure
	call.keyClient, failure = call.admitTo(policy.Limits, protocol.CountedKey, r, rated)
	if failure != nil && call.Client != nil {
		call.Client.Refund() // a refused request must not use up the route's rate
	}
	return failure
}

// limitBody refuses a body that is known to exceed the client's limit. A body of unknown length
// fails when it is read past the limit.
func (call *request) limitBody(r *http.Request) *protocol.Failure {
	limit := call.MaxBody
	body := call.Body // nil unless Parse has begun to read it
	if limit <= 0 {
		return nil // the client has no limit
	}
	if call.Length > limit || (body != nil && body.BytesRead > limit) {
		return call.TooLarge()
	}
	if call.Length >= 0 {
		return nil // the length is known, and within the limit
	}

	// Limit the part that has not been read yet.
	if body != nil {
		body.Source = http.MaxBytesReader(nil, io.NopCloser(body.Source), limit-body.BytesRead)
	} else {
		r.Body = http.MaxBytesReader(nil, r.Body, limit)
	}
	return nil
}

// rejectOverLimit counts a client limit's refusal, and returns it as a 429.
func (call *request) rejectOverLimit(refusal *clientlimit.Refusal) *protocol.Failure {
	return call.Reject(refusal.Limit, &protocol.Failure{
		Status:     http.StatusTooManyRequests,
		Reason:     refusal.Reason,
		RetryAfter: refusal.RetryAfter,
	})
}
