// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"fmt"
	"net/http"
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
	clients         map[*ClientLimits]*clientlimit.Table
	allowed, denied inference.Rules
}

// newAdmission expects settings that are valid.
func newAdmission(s *Settings) admission {
	a := admission{clients: map[*ClientLimits]*clientlimit.Table{}}
	a.allowed, _ = inference.Parse(s.AllowPaths...)
	a.denied, _ = inference.Parse(s.DenyPaths...)
	for _, r := range s.allRoutes() {
		if r.Clients != nil {
			a.clients[r.Clients], _ = r.Clients.newTable(s)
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

// admit applies the route's path rule and client limits. A request from another gate has passed them there.
func (g *Gate) admit(x *exchange, r *http.Request) *failure {
	if _, stored := g.storedCall(x, r); x.Protect && !stored && !inference.Allowed(r.Method, x.upstreamPath(r), g.admission.allowed) {
		return g.rejected(x, "path", &failure{status: http.StatusForbidden, reason: "this gate passes only inference requests (see --gate-protect and --gate-allow-paths)"})
	}
	if x.Protect && g.admission.denied.Denies(r.Method, x.upstreamPath(r)) {
		return g.rejected(x, "path", &failure{status: http.StatusForbidden, reason: "this gate denies the path (see --gate-deny-paths)"})
	}
	if x.Clients == nil {
		return nil
	}
	if limit := x.Clients.BodyBytes; limit > 0 && r.ContentLength > limit {
		return g.tooLarge(x)
	} else if limit > 0 && r.ContentLength < 0 {
		r.Body = http.MaxBytesReader(nil, r.Body, limit)
	}
	var refusal *clientlimit.Refusal
	if clients := g.admission.clients[x.Clients]; isPreflight(r) || x.Unrated {
		x.client, refusal = clients.AdmitUnrated(r)
	} else {
		x.client, refusal = clients.Admit(r, x.began)
	}
	if refusal != nil {
		return g.rejected(x, refusal.Limit, &failure{status: http.StatusTooManyRequests, reason: refusal.Reason, retryAfter: refusal.RetryAfter})
	}
	return nil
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
