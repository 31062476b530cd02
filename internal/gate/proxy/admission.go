// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/clientlimit"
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

	// With API keys, authenticate has replaced a client's key with its name in this header.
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

// admitUpload applies the limits that do not depend on an upload's model before routing reads the
// body for that: those of its key, and the client limits if it can take only one route.
func (c *checker) admitUpload() *protocol.Failure {
	call := c.call
	if !call.isUpload() {
		return nil
	}
	limits := call.route.Clients
	differs := slices.ContainsFunc(call.byModel, func(route Route) bool { return route.Clients != limits })
	if limits != nil && !differs {
		if failure := c.countClient(c.admission.clients[limits]); failure != nil {
			return failure
		}
	}
	return c.admitKey()
}

// admit applies the route's path rules and client limits. It also directs a request to the response
// store, whose paths a protected route allows.
func (c *checker) admit() *protocol.Failure {
	call := c.call
	call.stored = c.storedCall()
	if reason := c.admission.forbids(call, c.r.Method); reason != "" {
		return call.Reject("path", &protocol.Failure{Status: http.StatusForbidden, Reason: reason})
	}

	// The store serves its requests in place of the usual transport, under the cleaned path.
	if call.stored != nil {
		call.setServerPath(c.r.Method, call.Info.CleanPath)
		call.transport = call.stored
	}

	if call.route.Clients == nil {
		return nil
	}
	return c.admitClient()
}

// admitClient applies the client limits of a route that has some.
func (c *checker) admitClient() *protocol.Failure {
	call := c.call

	// A support request has its own limits, so that it does not use up those of the client.
	table := c.admission.clients[call.route.Clients]
	if call.isSupport() {
		table = c.admission.support[call.route.Clients]
		call.route.Clients = supportLimits(call.route.Clients)
	}

	call.MaxBody = call.route.Clients.BodyBytes
	if failure := c.limitBody(); failure != nil {
		return failure
	}

	if failure := c.countClient(table); failure != nil {
		return failure
	}

	// A client with many requests may fill only a share of the gate's buffer. Routing by model may
	// have read the body before the client was known, so apply that share now: if the buffer is
	// already fuller, a large body is sent once and not kept for a retry.
	if body := call.Body; body != nil {
		share := call.MaxKept()
		shareIsReduced := share < c.cfg.Limits.KeptBytes
		overShare := shareIsReduced && c.shared.Kept.Load() > share
		body.MaxInUse = share
		body.Once = overShare && body.BytesRead > buffer.SmallBody
	}
	return nil
}

// countClient counts the request against its client's concurrency and rate, unless that was done.
// What clients send on their own, such as preflights and health checks, does not count against the
// rate.
func (c *checker) countClient(table *clientlimit.Table) *protocol.Failure {
	call := c.call
	if call.Client != nil {
		return nil
	}
	rated := !isPreflight(c.r) && !call.Info.Unrated
	identified := c.r
	if call.appKeyName != "" && clientlimit.IsAPIKey(call.route.Clients.Key) {
		identified = clientlimit.WithName(c.r, call.appKeyName)
	}

	var failure *protocol.Failure
	call.Client, failure = call.admitTo(table, protocol.CountedClient, identified, rated)
	if failure != nil && call.keyClient != nil {
		call.keyClient.Refund() // a refused request must not use up the key's rate
	}
	return failure
}

// limitBody refuses a body that is known to exceed the client's limit. A body of unknown length
// fails when it is read past the limit.
func (c *checker) limitBody() *protocol.Failure {
	call := c.call
	limit := call.MaxBody
	body := call.Body // nil unless an earlier check has begun to read it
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
		c.r.Body = http.MaxBytesReader(nil, c.r.Body, limit)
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

// storeRequests are what a protected route passes to the gate's response store, besides inference.
var storeRequests, _ = inference.Parse("DELETE:/v1/responses/*", "DELETE:/responses/*", "GET:/responses/**")

// forbids returns why a protected route refuses a request, or "".
func (a admission) forbids(call *request, method string) string {
	if !call.Protect {
		return ""
	}
	path := call.Info.ServerPath
	allowed := inference.Allowed(method, path, a.allowed) || call.own.has(call.Group, method, path) ||
		(call.owners == nil && inference.AllowedUnlessOwned(method, path))
	denied := a.denied.Denies(method, path)

	// The store has its paths with and without /v1, and a rule that denies one denies both.
	if call.stored != nil {
		bare := strings.TrimPrefix(path, "/v1")
		allowed = allowed || storeRequests.Matches(method, path)
		denied = denied || a.denied.Denies(method, bare) || a.denied.Denies(method, "/v1"+bare)
	}

	switch {
	case !allowed:
		return "this gate passes only inference requests: add the path to the model's paths or stateless in " +
			"fleet.yaml, or to --gate-allow-paths"
	case denied:
		return "this gate denies the path (see gate.deny_paths in fleet.yaml, or --gate-deny-paths)"
	}
	return ""
}

// isPreflight reports whether r is a browser's CORS preflight, which precedes the request that the
// user made.
func isPreflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && r.ContentLength == 0 && r.Header.Get("Access-Control-Request-Method") != ""
}
