// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/hastate/hastate/gate/internal/clientlimit"
	"github.com/hastate/hastate/gate/internal/inference"
)

// ClientLimits bound what each client may do on a route. Each gate counts for itself. Zero fields set
// no limit, but a client always gets only a fair share of Limits.Held. Routes that point to the same
// ClientLimits share their counts.
type ClientLimits struct {
	// Key identifies a client: "address" (the default), "api-key" or "header:NAME". A request without
	// the key or header is identified by its address, which Settings.TrustedProxies may supply.
	// With Settings.APIKeys, the default and "api-key" are the name of the key.
	Key string
	// Rate is a number of requests per period, such as "100/s" or "5/day". Health checks, model
	// lists and CORS preflights do not count.
	Rate string
	// Burst is how many requests may come at once. The default is the number in Rate.
	Burst int
	// Concurrent limits the requests in progress, including held ones.
	Concurrent int
	// BodyBytes limits the size of a request body.
	BodyBytes int64
}

func (l *ClientLimits) newTable(s *Settings) (*clientlimit.Table, error) {
	if l.BodyBytes < 0 {
		return nil, errors.New("the body size must not be negative: omit it for no limit")
	}
	key := l.Key
	if s.APIKeys != nil && (key == "" || clientlimit.IsAPIKey(key)) {
		key = "header:" + headerClient
	}
	return clientlimit.New(clientlimit.Config{Key: key, Rate: l.Rate, Burst: l.Burst, Concurrent: l.Concurrent, Trusted: s.TrustedProxies})
}

// admission is the state of the checks that a client's request passes before it is forwarded.
type admission struct {
	clients map[*ClientLimits]*clientlimit.Table
	// support has the tables for the support requests of guests.
	support         map[*ClientLimits]*clientlimit.Table
	allowed, denied inference.Rules
}

// newAdmission expects settings that are valid.
func newAdmission(s *Settings) admission {
	a := admission{clients: map[*ClientLimits]*clientlimit.Table{}, support: map[*ClientLimits]*clientlimit.Table{}}
	a.allowed, _ = inference.Parse(s.AllowPaths...)
	a.denied, _ = inference.Parse(s.DenyPaths...)
	for _, r := range s.allRoutes() {
		if r.Clients != nil {
			a.clients[r.Clients], _ = r.Clients.newTable(s)
			a.support[r.Clients], _ = supportLimits(r.Clients).newTable(s)
		}
	}
	return a
}

func (a admission) countClients() (n int64) {
	for _, table := range a.clients {
		n += int64(table.Len())
	}
	return n
}

// admit applies the route's path rule and client limits. A request from another member's gate has passed them there.
func (s *screening) admit() *failure {
	g, x, r := s.Gate, s.x, s.r
	x.stored = s.storedCall()
	if reason := g.admission.forbids(x, r.Method); reason != "" {
		return g.rejected(x, "path", &failure{status: http.StatusForbidden, reason: reason})
	}
	if x.stored != nil {
		x.setServerPath(r.Method, x.CleanPath)
		x.transport = x.stored
	}
	if x.Clients == nil {
		return nil
	}
	clients := g.admission.clients[x.Clients]
	if x.guest != nil && x.guest.support {
		clients, x.Clients = g.admission.support[x.Clients], supportLimits(x.Clients)
	}
	switch limit := x.Clients.BodyBytes; {
	case limit > 0 && (x.length > limit || x.body != nil && x.body.read > limit):
		return g.tooLarge(x)
	case limit > 0 && x.length < 0 && x.body != nil:
		x.body.src = http.MaxBytesReader(nil, io.NopCloser(x.body.src), limit-x.body.read)
	case limit > 0 && x.length < 0:
		r.Body = http.MaxBytesReader(nil, r.Body, limit)
	}
	var refusal *clientlimit.Refusal
	if isPreflight(r) || x.Unrated {
		x.client, refusal = clients.AdmitUnrated(r)
	} else {
		x.client, refusal = clients.Admit(r, x.began)
	}
	if refusal != nil {
		return g.rejected(x, refusal.Limit, &failure{status: http.StatusTooManyRequests, reason: refusal.Reason, retryAfter: refusal.RetryAfter})
	}
	if b := x.body; b != nil { // it was read before its route and its client's share were known
		b.total = g.keptBytesFor(x)
		b.once = b.read > smallBody && b.total < g.cfg.Limits.KeptBytes && g.kept.Load() > b.total
	}
	return nil
}

// storeRequests are what a protected route passes to the gate's response store, besides inference.
var storeRequests, _ = inference.Parse("DELETE:/v1/responses/*", "DELETE:/responses/*", "GET:/responses/**")

// forbids returns why a protected route refuses a request, or "".
func (a admission) forbids(x *exchange, method string) string {
	path, stored := x.ServerPath, x.stored != nil
	bare := strings.TrimPrefix(path, "/v1") // the store has both spellings, and a rule for one denies the other
	switch {
	case !x.Protect:
	case !inference.Allowed(method, path, a.allowed) && (!stored || !inference.Allowed(method, path, storeRequests)):
		return "this gate passes only inference requests (see --gate-protect and --gate-allow-paths)"
	case a.denied.Denies(method, path), stored && (a.denied.Denies(method, bare) || a.denied.Denies(method, "/v1"+bare)):
		return "this gate denies the path (see --gate-deny-paths)"
	}
	return ""
}

// isPreflight reports whether r is a browser's CORS preflight, which precedes the request that the user made.
func isPreflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && r.ContentLength == 0 && r.Header.Get("Access-Control-Request-Method") != ""
}

// enqueue takes one of the client's share of the hold queue. held includes this request.
func (g *Gate) enqueue(x *exchange, held int64, f *failure) *failure {
	if x.client.Enqueue(int64(g.cfg.Limits.Held) - held + 1) {
		return nil
	}
	return g.rejected(x, "held", &failure{
		status: http.StatusTooManyRequests, started: f.started, retryAfter: time.Second,
		reason: f.reason + ", and this client already has its share of the waiting requests",
	})
}

// keptBytesFor is how full the retry buffer may get with a request's body. On a route with client limits,
// half of it is reserved for clients with few requests in progress.
func (g *Gate) keptBytesFor(x *exchange) int64 {
	const few = 16
	if x.client != nil && x.client.Running() > few {
		return g.cfg.Limits.KeptBytes / 2
	}
	return g.cfg.Limits.KeptBytes
}

func (g *Gate) tooLarge(x *exchange) *failure {
	return g.rejected(x, "body", &failure{status: http.StatusRequestEntityTooLarge, reason: fmt.Sprintf("the request body exceeds the limit of %d bytes", x.Clients.BodyBytes)})
}

// rejected counts a refusal and makes it final.
func (g *Gate) rejected(x *exchange, reason string, f *failure) *failure {
	g.metrics.rejections.WithLabelValues(x.label(), reason).Inc()
	f.final = true
	return f
}
