// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"io"
	"net/http"
	"strings"

	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/clientlimit"
	"github.com/hastate/hastate/gate/internal/inference"
	"github.com/hastate/hastate/gate/internal/protocol"
)

func (l *ClientLimits) newTable(s *Settings) (*clientlimit.Table, error) {
	if l.BodyBytes < 0 {
		return nil, errors.New("the body size must not be negative: omit it for no limit")
	}
	key := l.Key
	if s.APIKeys != nil && (key == "" || clientlimit.IsAPIKey(key)) {
		key = "header:" + protocol.HeaderClient
	}
	return clientlimit.New(clientlimit.Config{
		Key:        key,
		Rate:       l.Rate,
		Burst:      l.Burst,
		Concurrent: l.Concurrent,
		Trusted:    s.TrustedProxies,
	})
}

// admission is the state of the checks that a client's request passes before it is forwarded.
type admission struct {
	clients map[*ClientLimits]*clientlimit.Table
	// support has the tables for the support requests of application gates.
	support map[*ClientLimits]*clientlimit.Table
	allowed inference.Rules
	denied  inference.Rules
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

// admit applies the route's path rule and client limits.
func (s *checker) admit() *protocol.Failure {
	g := s.Gate
	x := s.x
	r := s.r
	x.stored = s.storedCall()
	if reason := g.admission.forbids(x, r.Method); reason != "" {
		return x.Reject("path", &protocol.Failure{Status: http.StatusForbidden, Reason: reason})
	}
	if x.stored != nil {
		x.setServerPath(r.Method, x.Info.CleanPath)
		x.transport = x.stored
	}
	if x.route.Clients == nil {
		return nil
	}
	clients := g.admission.clients[x.route.Clients]
	if x.app != nil && x.app.support {
		clients = g.admission.support[x.route.Clients]
		x.route.Clients = supportLimits(x.route.Clients)
	}
	x.MaxBody = x.route.Clients.BodyBytes
	switch limit := x.MaxBody; {
	case limit > 0 && (x.Length > limit || x.Body != nil && x.Body.BytesRead > limit):
		return x.TooLarge()
	case limit > 0 && x.Length < 0 && x.Body != nil:
		x.Body.Source = http.MaxBytesReader(nil, io.NopCloser(x.Body.Source), limit-x.Body.BytesRead)
	case limit > 0 && x.Length < 0:
		r.Body = http.MaxBytesReader(nil, r.Body, limit)
	}
	var refusal *clientlimit.Refusal
	if isPreflight(r) || x.Info.Unrated {
		x.Client, refusal = clients.AdmitUnrated(r)
	} else {
		x.Client, refusal = clients.Admit(r, x.Began)
	}
	if refusal != nil {
		return x.Reject(refusal.Limit, &protocol.Failure{
			Status:     http.StatusTooManyRequests,
			Reason:     refusal.Reason,
			RetryAfter: refusal.RetryAfter,
		})
	}
	if b := x.Body; b != nil { // it was read before its route and its client's share were known
		b.MaxInUse = x.MaxKept()
		b.Once = b.BytesRead > buffer.SmallBody &&
			b.MaxInUse < g.cfg.Limits.KeptBytes &&
			g.shared.Kept.Load() > b.MaxInUse
	}
	return nil
}

// storeRequests are what a protected route passes to the gate's response store, besides inference.
var storeRequests, _ = inference.Parse("DELETE:/v1/responses/*", "DELETE:/responses/*", "GET:/responses/**")

// forbids returns why a protected route refuses a request, or "".
func (a admission) forbids(x *request, method string) string {
	path := x.Info.ServerPath
	stored := x.stored != nil
	bare := strings.TrimPrefix(path, "/v1") // the store has both spellings, and a rule for one denies the other
	switch {
	case !x.Protect:
	case !inference.Allowed(method, path, a.allowed) && (!stored || !inference.Allowed(method, path, storeRequests)):
		return "this gate passes only inference requests (see --gate-protect and --gate-allow-paths)"
	case a.denied.Denies(method, path),
		stored && (a.denied.Denies(method, bare) || a.denied.Denies(method, "/v1"+bare)):
		return "this gate denies the path (see --gate-deny-paths)"
	}
	return ""
}

// isPreflight reports whether r is a browser's CORS preflight, which precedes the request that the
// user made.
func isPreflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && r.ContentLength == 0 && r.Header.Get("Access-Control-Request-Method") != ""
}
